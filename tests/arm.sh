#!/usr/bin/env bash
# Checks on x86-64 that AArch64 computes the same results, for `make test-arm`. Cross-compiles with Debian's toolchain,
# and runs under qemu-user: the tests of `machine`, and replays of logs that x86-64 has written. If RELEASED names the
# folder with the releases' data (tests/released/README.md), also replays the last release's logs from there.
#
# Emulation on x86-64 shows nothing about Arm's weaker memory ordering, or about speed.
set -euo pipefail
cd "$(dirname "$0")/.."
hash aarch64-linux-gnu-gcc qemu-aarch64 ||
  { echo "test-arm: install the packages gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user"; exit 1; }
# Debian 12's qemu 7.2 rejects an mprotect of zero bytes, which Linux accepts.
[[ $(qemu-aarch64 --version) =~ version\ [1-9][0-9] ]] ||
  { echo "test-arm: this needs qemu-user 10 or later; Debian 12 has it in bookworm-backports"; exit 1; }
triple=aarch64-unknown-linux-gnu
rustup target list --installed | grep -qx $triple || rustup target add $triple
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=qemu-aarch64 QEMU_LD_PREFIX=/usr/aarch64-linux-gnu

# Both commands select the same packages, so that they share all compiled dependencies.
packages=(--locked --target "$triple" -p replicator -p replicator-machine)
"${CARGO:-cargo}" build "${packages[@]}" --bins --tests
# These include the ignored test that proves the stack bound (machine/tests/machine/frames.rs).
"${CARGO:-cargo}" test "${packages[@]}" --no-fail-fast --lib --test heap --test machine -- --include-ignored
"${CARGO:-cargo}" test "${packages[@]}" --test fuzz

export PROGRAMS=debug
. tests/released/cluster.sh "test-arm"

record_chat() { # Writes a log with accounts, messages, a swap of the module, and a reaction.
  local chat=$target/debug/chat
  configure majority chat
  create "$replicator" "$target/modules/chat-v1.wasm"
  export CHAT_ENDPOINTS=$REPLICATOR_ENDPOINTS CHAT_PASSWORD=only-a-test CHAT_STATE_DIR=$dir/logins XDG_STATE_HOME=$dir
  "$chat" register ann
  "$chat" register bob
  "$chat" login ann
  printf 'Grüße, 你好 👋 %s\n' {1..50} | "$chat" send bob --stdin
  "$replicator" module activate "$target/modules/chat.wasm"
  "$chat" login bob
  "$chat" read
  "$chat" react 1 👍
  stop TERM chat
}

# replay NAME DATA_DIR: x86-64 exports a fixture, which has the hash of each outcome and of the final state. The replay
# on Arm fails if any of them differs.
replay() {
  echo "== $1"
  "$replicator" replay "$2" --to-end --export "$dir/run.fixture" --force >/dev/null
  CACHE_DIRECTORY=$target/tmp/cache-arm qemu-aarch64 "$target/$triple/debug/replicator" replay "$dir/run.fixture"
}

# replay_archive ARCHIVE DATA_DIR: replays a stored log from its newest image, and then without that image. A node keeps
# its log back to the previous image, or to the genesis entry if there is none.
replay_archive() {
  rm -rf "$dir/stored"
  mkdir "$dir/stored"
  tar -xf "$1" --no-same-owner -C "$dir/stored"
  replay "$1, from its newest image" "$dir/stored/$2"
  local manifests=("$dir/stored/$2"/snapshots/*.manifest)
  rm "${manifests[-1]%.manifest}".*
  replay "$1, from the start of its log" "$dir/stored/$2"
}

record_chat >/dev/null </dev/null
replay "a new chat" "$dir/nodes/chat"
for archive in tests/released/stored/*-{tables,workflows}.tar.xz; do replay_archive "$archive" nodes/n1; done
if [ -n "${RELEASED:-}" ]; then
  for kind in chat tables workflows; do
    replay_archive "$RELEASED/$(<tests/released/last/commit)/$kind".tar.* $kind/n1/data
  done
fi
echo "test-arm: the tests of machine pass, and all digests are those of x86-64"
