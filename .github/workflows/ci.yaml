name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests take servers from Debian's packages, and make network namespaces as root.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
    env:
      # They need cgroups of version 1, and GitHub's runners have version 2.
      SLOTMESH_MAY_SKIP: real nodes
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: e2e/kubernetes/go.sum
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install cargo-deny --locked --version 0.19.0
      - run: make deny
