#!/usr/bin/env bash
# `make install`: builds the images, pushes them, and installs or upgrades the chart in kubectl's current context.
# docs/install.md describes the variables. Arguments go to Helm.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
  echo "make install: $*" >&2
  exit 1
}

# Whatever can be checked is checked before the build, which takes minutes.
[[ ${REGISTRY:-} =~ ^[a-zA-Z0-9][a-zA-Z0-9.-]*(:[0-9]+)?(/[a-z0-9._-]+)*$ ]] ||
  fail "name a registry that your nodes pull from, without a scheme: make install REGISTRY=registry.example"
repository=${REPOSITORY:-slotmesh}
version=$(sed -n 's/^appVersion: //p' charts/slotmesh/Chart.yaml)
for tool in kubectl helm; do
  command -v $tool > /dev/null || fail "$tool is missing: install it, and put it on PATH"
done
context=$(kubectl config current-context) || fail "choose a cluster with KUBECONFIG or kubectl config use-context"
platforms=$(kubectl get nodes -o jsonpath='{range .items[*]}linux/{.status.nodeInfo.architecture}{"\n"}{end}' |
  sort -u | paste -sd, -) || fail "cannot list the nodes of the context $context; kubectl's message is above"
[ -n "$platforms" ] || fail "the cluster of the context $context has no nodes: add one"

here=$(uname -sm | sed 's|Linux |linux/|; s/x86_64/amd64/; s/aarch64/arm64/')
if [ "$platforms" = "$here" ] && command -v cargo > /dev/null && command -v skopeo > /dev/null; then
  builder=cargo
elif docker buildx version &> /dev/null && docker info &> /dev/null; then
  builder=docker
else
  fail "cannot build images for $platforms: start Docker with buildx, or install Rust and skopeo on a machine of that platform"
fi
echo "SlotMesh $version: built by $builder for $platforms, pushed to $REGISTRY/$repository, installed in the context $context"

result=$(mktemp)
trap 'rm -f "$result"' EXIT
values=(--set-string "global.imageRegistry=$REGISTRY")

# Pushes the image of a program, and sets the values below a key to it. They name the digest, because nodes would keep
# an earlier build that has the same tag.
push() {
  local program=$1 key=$2 digest
  local image=$REGISTRY/$repository/slotmesh-$program:$version
  if [ $builder = cargo ]; then
    skopeo copy --digestfile "$result" "oci-archive:${DIST:-target/dist}/slotmesh-$program-$version-${here/\//-}.oci.tar" "docker://$image" ||
      fail "cannot push $image: try skopeo login ${REGISTRY%%/*}, or see docs/install.md for a registry without TLS"
    digest=$(cat "$result")
  else
    docker buildx build -f deploy/Dockerfile --target "$program" --platform "$platforms" -t "$image" --push --metadata-file "$result" . ||
      fail "cannot build or push $image; Docker's message is above"
    digest=$(sed -n 's/.*"containerimage.digest": *"\([^"]*\)".*/\1/p' "$result")
  fi
  [ -n "$digest" ] || fail "the push of $image named no digest: install with Helm, as docs/install.md shows"
  values+=(--set-string "$key.registry=,$key.repository=$repository/slotmesh-$program,$key.digest=$digest")
}

[ $builder = docker ] || make --no-print-directory images
push operator image
push agent agent.image

# The context is named, because the current one may have changed during the build.
helm upgrade --install slotmesh charts/slotmesh --kube-context "$context" --namespace slotmesh-system --create-namespace \
  --reset-then-reuse-values --wait "${values[@]}" "$@" ||
  fail "Helm's message is above. If pods did not start: kubectl describe pods -A -l app.kubernetes.io/part-of=slotmesh"
