name: Checks

on:
  # A push to any other branch would run the checks of its pull request a second time.
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

# A new commit of a pull request cancels the run of the previous one.
concurrency:
  group: ${{ github.workflow }}-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

permissions:
  contents: read

# The scripts install Debian packages, and only as root. So their jobs run in a container.
# `--init` reaps the processes that the tests kill.
jobs:
  run:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1-trixie
      options: --init
    steps:
      - uses: actions/checkout@v7
      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      # Without micromamba, the part `book` would compile mdBook and lychee.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run

  platforms:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
      - run: cargo run --locked -p tour
      # madsim does not compile for Windows.
      - run: cargo test --locked --no-fail-fast --workspace --exclude ordu-sim --exclude recipes --exclude entity-recipes
        if: ${{ !cancelled() }}

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 360
    container:
      image: rust:1-trixie
      # The tests create network namespaces.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # The test of an upgrade builds an earlier commit.
          fetch-depth: 0
      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
        with:
          # Its many builds would push those of the other jobs out of the repository's cache.
          cache-targets: false
      - name: Install what entities/examples/deploy/check does not install itself
        run: apt-get update && apt-get install --yes --no-install-recommends python3-venv systemd
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/long --full
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: failures
          path: target/failures
