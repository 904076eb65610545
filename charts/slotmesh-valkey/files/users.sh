# shellcheck shell=sh
# Valkey takes its users from one file, so this adds ours to those of acl.secretName. Agents can read no key.
hash=$(printf %s "$REDISCLI_AUTH" | sha256sum) && hash="#${hash%% *}"
# An application that takes the password from the Secret sends it with its line end.
as_saved=$(printf %s "$PASSWORD_AS_SAVED" | sha256sum) && as_saved="#${as_saved%% *}"
{
  LC_ALL=C awk -v hashes="$hash $as_saved" '
    { sub(/^\357\273\277/, ""); sub(/\r$/, "") }
    NF && $1 !~ /^#/ { print; if ($2 == "default") has_default = 1 }
    END { if (!has_default) print "user default on", hashes, "~* &* +@all" }' "${ACL_FILE:-/dev/null}" &&
  echo "user $REPLICATION_USER on $hash ~* +@all" &&
  echo "user $AGENT_USER on $hash -@all +info +multi +exec +cluster|nodes +cluster|info +cluster|meet +cluster|forget" \
    "+cluster|addslotsrange +cluster|delslotsrange +cluster|setslot +cluster|bumpepoch +cluster|slot-stats" \
    "+cluster|migrateslots +cluster|getslotmigrations +cluster|replicate +cluster|failover +client|pause" \
    "+client|unpause +bgrewriteaof +function|list +function|load"
} > "$USERS_FILE.new" && mv "$USERS_FILE.new" "$USERS_FILE" || exit 1
