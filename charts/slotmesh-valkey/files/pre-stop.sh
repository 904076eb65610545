# shellcheck shell=sh
sleep 1; while grep -q 'myself.* connected [0-9]' nodes.conf; do sleep 0.2; done; sleep 1
