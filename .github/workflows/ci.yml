name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Once a week: all shares of the long suites, the optimised build, and the security advisories.
  schedule:
    - cron: '17 3 * * 1'
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 90 || 360 }}
    container:
      # Debian 12 has Python 3.11, and the clang that reproduces the committed SQLite and TypeScript engine.
      image: rust:1.100.1-bookworm
      # The tests use FUSE, loop devices, mounts, nft and systemd-nspawn, as root.
      options: --privileged --init --tmpfs /run
      volumes:
        # New loop devices appear only in the host's /dev.
        - /dev:/dev
        # Nodes keep their folders on a real file system, not on an overlay.
        - /tmp
    steps:
      - uses: actions/checkout@v5
        with:
          # The linters and the build of the last release need the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install what tests/install.sh expects
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends python3-venv
          rustup component add clippy rustfmt
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      # Firefox refuses to run as root in another user's home.
      - run: HOME=/root CI_CACHE='' .ci/run "$SUITE"
        env:
          SUITE: ${{ (github.event_name == 'push' || github.event_name == 'pull_request') && 'test-share' || 'test-all' }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-output
          path: target/test-output

  # A new advisory is no fault of a commit, so pushes and pull requests don't run this.
  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --locked "cargo-deny@$(sed -n 's/^deny=//p' tests/install.sh)"
      - run: make advisories
