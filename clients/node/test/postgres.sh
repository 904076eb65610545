#!/bin/sh
# Runs PostgreSQL for a test. Its data and its socket are in the given folder, and it opens no port.
# A second run goes on with the same data. Without a folder, it only tells whether it could run.
set -eu

for folder in /usr/lib/postgresql/*/bin; do PATH=$PATH:$folder; done
if ! initdb=$(command -v initdb); then
  echo "PostgreSQL is missing: install Debian's package postgresql, or put initdb on PATH" >&2
  exit 1
fi
[ $# = 1 ] || exit 0
programs=$(dirname "$(readlink -f "$initdb")")
cd "$1"

# PostgreSQL refuses to run as root. The root of a user namespace can become no other user, but has
# another number in a further namespace.
if [ "$(id -u)" != 0 ]; then
  set --
elif chown 65534:65534 . 2> /dev/null; then
  set -- setpriv --reuid=65534 --regid=65534 --clear-groups --pdeathsig=keep
else
  set -- unshare --user
fi

[ -d data ] || "$@" "$programs/initdb" --no-sync --auth=trust --username=postgres \
  --encoding=UTF8 --locale=C data > /dev/null
exec "$@" "$programs/postgres" -D data -k "$PWD" -c listen_addresses= -c max_connections=200
