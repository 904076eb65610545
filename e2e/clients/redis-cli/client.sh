#!/bin/sh
# Writes KEY again and again through `redis-cli -c`, and prints a line for each try: client.sh SEEDS KEY [OLD].
# With OLD, a try first reads that key, and fails if it is not `value`.
#
# - `timeout`: a lost node sends no reset, and redis-cli itself waits for its answer for ever.
# - It knows only the one address that it is given, so after an error the next seed has its turn.
ask() { timeout 0.5 usr/bin/redis-cli -c -h "${seed%:*}" -p "${seed##*:}" "$@" 2>&1; }
while :; do
  for seed in $(echo "$1" | tr , ' '); do
    while
      { [ -z "$3" ] || { answer=$(ask GET "$3"); [ "$answer" = value ]; }; } &&
        { answer=$(ask SET "$2" value); [ "$answer" = OK ]; }
    do
      echo ok
      sleep 0.01
    done
    echo "error $(echo "${answer:-no answer}" | tr '\n' ' ')"
    sleep 0.01
  done
done
