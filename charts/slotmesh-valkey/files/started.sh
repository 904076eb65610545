# shellcheck shell=sh
echo "$POD_UID" > synced
