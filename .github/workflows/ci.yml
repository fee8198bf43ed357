# Checks every change, and builds the packages and the image for a tag. It publishes nothing: the
# results are artifacts of the run.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  # New advisories appear without a commit, and new seeds find new faults.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # .ci/install needs root on Debian 12. The checks make network and mount namespaces, and rely on
    # an init process to collect the nodes that they kill.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install what .ci/run expects
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv
          rustup component add clippy rustfmt
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run

  # No other job needs this one, so a failure here doesn't hold back the packages for Linux.
  platforms:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        include:
          - runner: macos-15
            demo: make demo
            test: make test-all
          - runner: windows-2025
            demo: cargo run --locked -- demo
            test: bash tools/test.sh first second
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: ${{ matrix.demo }}
      # With CI=true, a test would fail if it lacks a tool, such as Redis or systemd.
      - run: CI=false ${{ matrix.test }}

  # The simulator and the soak take their seeds from the clock, and print them.
  weekly:
    if: github.event_name == 'schedule'
    strategy:
      fail-fast: false
      matrix:
        command:
          - CARGO_PROFILE_SIM_OPT_LEVEL=3 make sim MINUTES=240
          - make mutants
          - make soak MINUTES=60
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the tools of the tests
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          .ci/install
      - run: ${{ matrix.command }}

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny --locked check --config .github/deny.toml advisories licenses sources

  packages:
    if: github.ref_type == 'tag'
    needs: [check, dependencies]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The programs run on no older Linux than the one that has built them.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Build the tarball and the .deb
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add llvm-tools
          make dist
          grep -x profile-guided target/packaged/BUILD
      - name: Check that the tag names this version
        run: |
          read -r _ version _ < <(target/packaged/cached --version)
          test "v$version" = "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error

  image:
    if: github.ref_type == 'tag'
    needs: [check, dependencies]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Build the image
        run: |
          image=raftcache:${GITHUB_REF_NAME#v}
          docker build --file tools/dist/Containerfile --tag "$image" .
          docker run --rm "$image" --version
          docker build --file tools/dist/Containerfile --target like-redis --tag "$image-redis" .
          docker run --rm "$image-redis" redis-cli --version
          docker save "$image" "$image-redis" | gzip >raftcache-image.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ runner.arch }}
          path: raftcache-image.tar.gz
          if-no-files-found: error
