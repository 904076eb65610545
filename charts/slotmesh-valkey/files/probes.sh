# shellcheck shell=sh disable=SC2086
cli() { timeout "${seconds:-4}" valkey-cli ${CLI_OPTIONS-} "$@"; }
# The agent speaks through the name of its connection. Redis cannot filter the list by a name.
agent() { { cli -e client list "$@" 2> /dev/null || cli client list; } | grep " user=${AGENT_USER:-[^ ]*} "; }
is_replaced() { agent name slotmesh-replaced | grep -q ' name=slotmesh-replaced '; }
