# shellcheck shell=sh
cli ping | grep -q PONG || { echo "loads its keys"; exit 1; }
! is_replaced || { echo "was replaced"; exit 1; }
# In a roll-out, older primaries may not have the user or its password yet. Only the agent knows which are ours:
# a restored nodes.conf names those of the original.
for peer in $(agent | awk -F ' name=slotmesh-primaries=' '{ sub(/ .*/, "", $2); gsub(/,/, " ", $2); print $2 }'); do
  (seconds=1 cli -h "$peer" --user default acl setuser "$REPLICATION_USER" on ">$REPLICATION_PASSWORD" '~*' +@all) > /dev/null 2>&1
done
grep -qs "$POD_UID" synced || cli info replication | grep -q master_link_status:up || {
  grep -q 'myself.* connected [0-9]' nodes.conf && cli cluster info | grep -q cluster_state:ok
} || { echo "has no slots, and is not in sync with a primary"; exit 1; }
cli config set cluster-node-timeout 5000 | grep OK || exit 1
