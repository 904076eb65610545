# What takes too long for each change. A release needs it too.
name: Long runs

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  make:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target:
          - test-long
          - test-changes
          - test-peers
          - test-versions
          - test-upgrade FROM=0.5.0
          - test-nodes
          - chaos
          - soak
          - model
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The tests take servers from Debian's packages, and make network namespaces as root.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
      volumes: ["/lib/modules:/lib/modules:ro"]
    env:
      # Outside the container's layers, on which containerd cannot make overlays.
      XDG_CACHE_HOME: /__w/_temp/cache
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrades build earlier releases.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          # The cache below has the programs that Go builds.
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - uses: actions/cache@v4
        with:
          path: /__w/_temp/cache/slotmesh/kubernetes
          key: kubernetes-${{ hashFiles('e2e/kubernetes/**', 'e2e/src/cluster/assets/build.rs') }}
      - run: .ci/install
      - name: Load what real nodes need
        run: apt-get install --yes kmod ipset && modprobe br_netfilter
      - run: make ${{ matrix.target }}
