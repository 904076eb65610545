# shellcheck shell=sh
# Editors begin a file with a byte order mark, or end it with a line end. Agents leave those out too.
REDISCLI_AUTH=$(printf %s "${REDISCLI_AUTH#"$(printf '\357\273\277')"}")
REDISCLI_AUTH=${REDISCLI_AUTH%"$(printf '\r')"}
[ -n "$REDISCLI_AUTH" ] || { echo "the password is empty: put one into the Secret, and delete this pod"; exit 1; }
export REPLICATION_PASSWORD="$REDISCLI_AUTH"
