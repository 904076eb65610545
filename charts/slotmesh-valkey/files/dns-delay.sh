# shellcheck shell=sh
# Clients can cache the old address of a replaced pod for 30 s, so a rollout must not promote it sooner.
grep -qs "$POD_UID" linked || echo "$POD_UID $(date +%s)" > linked
grep -qs "$POD_UID" synced || grep -q 'myself.* connected [0-9]' nodes.conf || [ $(($(date +%s) - $(cut -d ' ' -f 2 linked))) -ge 30 ] ||
  { echo "waits until clients know its new address"; exit 1; }
