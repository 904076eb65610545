#!/usr/bin/env bash
# Tries deploy/Dockerfile where there is neither Docker nor a registry: buildah builds it on stand-ins for its base
# images, made of Debian's packages and the installed Rust. Both images are written to FOLDER as OCI archives.
#   deploy/buildah.sh FOLDER [ARGUMENTS OF buildah build]
# It needs root, rustup, and Debian's buildah, runc and mmdebstrap. All that it stores is in FOLDER, and is used again.
set -euo pipefail

fail() {
  echo "deploy/buildah.sh: $*" >&2
  exit 1
}

[ $# -gt 0 ] || fail "name a folder for the images: deploy/buildah.sh target/buildah"
[ "$(id -u)" = 0 ] || fail "mmdebstrap and buildah need root here: run it with sudo"
for program in buildah runc mmdebstrap rustup; do
  command -v $program > /dev/null || fail "$program is missing: install it, and put it on PATH"
done
folder=$(realpath -m "$1")
shift
CDPATH='' cd "$(dirname "$0")/.."
# buildah keeps the Dockerfile's caches there.
export TMPDIR=$folder/tmp
mkdir -p "$TMPDIR"

# A storage of its own, so that no other build takes a stand-in for the real image.
buildah() {
  command buildah --root "$folder/storage" --runroot "$folder/run" "$@"
}

# Makes an image of the files in $root; further arguments go to `buildah config`.
commit() {
  local container
  container=$(buildah from scratch)
  buildah copy --quiet "$container" "$root" /
  buildah config "${@:2}" "$container"
  buildah commit --quiet --rm "$container" "$1"
  rm -rf "$root"
}

compiler=$(sed -n 's/^FROM .* \(rust:[^ ]*\) AS build$/\1/p' deploy/Dockerfile)
runtime=$(sed -n 's/^FROM \([^ ]*\) AS agent$/\1/p' deploy/Dockerfile)
[[ $runtime == *-debian13:* ]] || fail "the stand-in for $runtime is made of Debian 13: change its suite in this script"
root=$folder/root
rm -rf "$root"

if ! buildah inspect --type image "$compiler" &> /dev/null; then
  mmdebstrap --variant=apt --include=gcc,libc6-dev,ca-certificates "${compiler##*-}" "$root"
  toolchain=$(rustc --print sysroot)
  mkdir -p "$root/usr/local/cargo/bin" "$root/usr/local/rustup/toolchains/${toolchain##*/}" "$root/.cargo"
  cp -a "$toolchain"/{bin,lib} "$root/usr/local/rustup/toolchains/${toolchain##*/}"
  cp "$(command -v rustup)" "$root/usr/local/cargo/bin"
  for program in cargo rustc; do ln -s rustup "$root/usr/local/cargo/bin/$program"; done
  # Crates come from where this machine gets them, which may be a mirror with certificates of its own.
  cp /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs"
  [ ! -f "${CARGO_HOME:-$HOME/.cargo}/config.toml" ] || cp "${CARGO_HOME:-$HOME/.cargo}/config.toml" "$root/.cargo"
  commit "$compiler" --env CARGO_HOME=/usr/local/cargo --env RUSTUP_HOME=/usr/local/rustup \
    --env "RUSTUP_TOOLCHAIN=${toolchain##*/}" --env PATH=/usr/local/cargo/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
fi

if ! buildah inspect --type image "$runtime" &> /dev/null; then
  # Unpacked and not installed, as distroless does it: there is no shell.
  mmdebstrap --variant=extract --include=base-files,netbase,libc6,libgcc-s1,libstdc++6 trixie "$root"
  commit "$runtime" --user 65532
fi

version=$(sed -n 's/^appVersion: //p' charts/slotmesh/Chart.yaml)
for program in operator agent; do
  image=localhost/slotmesh/slotmesh-$program:$version
  buildah build --file deploy/Dockerfile --layers --pull-never --network host --target $program --tag "$image" "$@" .
  buildah push --quiet "$image" "oci-archive:$folder/slotmesh-$program.tar:$image"
  echo "wrote $folder/slotmesh-$program.tar"
done
