# shellcheck shell=sh
cli ping | grep -q PONG || { echo "does not answer"; exit 1; }
! is_replaced || { echo "was replaced"; exit 1; }
