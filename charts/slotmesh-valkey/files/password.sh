# shellcheck shell=sh
# Editors begin a file with a byte order mark, or end it with line ends. Agents leave those out too.
export PASSWORD_AS_SAVED="$REDISCLI_AUTH"
REDISCLI_AUTH=${REDISCLI_AUTH#"$(printf '\357\273\277')"}
line_ends=$(printf '\n\r')
REDISCLI_AUTH=${REDISCLI_AUTH%"${REDISCLI_AUTH##*[!"$line_ends"]}"}
[ -n "$REDISCLI_AUTH" ] || { echo "the password is empty: put one into the Secret, and delete this pod"; exit 1; }
export REPLICATION_PASSWORD="$REDISCLI_AUTH"
