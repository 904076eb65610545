# shellcheck shell=sh
exec valkey-server "$@" --aclfile "$USERS_FILE" --primaryauth "$REPLICATION_PASSWORD"
