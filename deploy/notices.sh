#!/usr/bin/env bash
# Prints the licenses and notices of the crates that are compiled into some programs.
#   deploy/notices.sh TARGET PACKAGE...
# The Dockerfile runs it too, so it needs only Cargo and the tools of a minimal Debian.
set -euo pipefail
CDPATH='' cd "$(dirname "$0")/.."
export LC_ALL=C

fail() {
  echo "deploy/notices.sh: $*" >&2
  exit 1
}

[ $# -ge 2 ] || fail "name a target and packages: x86_64-unknown-linux-gnu slotmesh-agent"
target=$1
shift

# Lines of NAME, vVERSION and LICENSE. Macros and build scripts are not in the programs.
crates=$(cargo tree --locked --color never --target "$target" "${@/#/--package=}" \
  --edges normal,no-proc-macro --prefix none --format '{p} {l}' |
  sed -e '/^slotmesh-/d' -e '/^$/d' -e 's/ (\*)$//' | sort -u)
[ -n "$crates" ] || fail "Cargo lists no dependencies of $*"

# Cargo knows where the sources are, also with a mirror or with vendored crates.
declare -A folder_of
package='\{"name":"[^"]*","version":"[^"]*","id"'
places=$(cargo metadata --locked --format-version 1 --filter-platform "$target" |
  grep -oE "$package"'|"manifest_path":"[^"]*"' | paste - -)
while IFS='"' read -r _ _ _ name _ _ _ version _ _ _ _ _ manifest _; do
  folder_of["$name v$version"]=${manifest%/Cargo.toml}
done <<< "$places"

echo "Notices of third parties for: $*"
echo
echo "These programs contain Rust's standard library (MIT OR Apache-2.0), and the crates below."
echo "A text that several crates have is printed once."

declare -A first_with
while read -r name version license; do
  folder=${folder_of["$name $version"]:-}
  [ -d "$folder" ] || fail "cargo metadata names no folder for $name $version"
  printf '\n======== %s %s: %s\n' "$name" "$version" "${license:-see below}"
  # Also in folders: some crates bring a C library that has a license of its own.
  files=$(cd "$folder" && find . -type f ! -name '*.rs' \( -iname 'licen[cs]e*' -o \
    -iname 'unlicense*' -o -iname 'copying*' -o -iname 'copyright*' -o -iname 'notice*' \) | sort)
  if [ -z "$files" ]; then
    echo "Its package has no license file. Its manifest says:"
    sed -n -e '/^authors = \[$/,/^\]/p' -e '/^authors = .*\]$/p' -e '/^repository = /p' \
      "$folder/Cargo.toml"
    continue
  fi
  while read -r file; do
    hash=$(sha256sum < "$folder/$file")
    if [ -n "${first_with[$hash]:-}" ]; then
      echo "-------- ${file#./}: the same as ${first_with[$hash]}"
    else
      first_with[$hash]="${file#./} of $name $version"
      printf -- '-------- %s\n%s\n' "${file#./}" "$(< "$folder/$file")"
    fi
  done <<< "$files"
done <<< "$crates"
