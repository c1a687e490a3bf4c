#!/usr/bin/env bash
# Tells whether a committed binary is up to date, without building it.
#
# Usage: prebuilt.sh record|check chat|sqlite|engine
# The make target that builds a binary records one hash of its sources and of the result, in tests/prebuilt. `check`
# fails if either has changed since. The caller then builds the binary. The hash catches only a forgotten build, as the
# committer writes it: `make test-all` ignores it, and always builds and compares.
set -euo pipefail
cd "$(dirname "$0")/.."
export LC_ALL=C

hash_files() { # hash_files PATH…: prints a hash of each file. Tests, and what tools leave behind, don't count.
  find "$@" \( -name tests -o -name target -o -name node_modules \) -prune -o -type f -print0 | sort -z | xargs -0 sha256sum
}

inputs_of_chat() {
  rustc -V
  grep -E '^(MODULE_FLAGS|build_chat) ' replicator/package/build.mk
  sed -n '/^\[profile.release\]/,/^$/p' Cargo.toml
  hash_files .cargo/module-rustc replicator/tools/dev/generated statemachine/{sdk,wire} \
    statemachine/chat/{Cargo.toml,build.rs,src,v1,web/generated} proto/{Cargo.toml,build.rs,chat,src/lib.rs}
  # The dependencies with their versions and features, but without this checkout's path.
  cargo tree --locked --quiet -p chat-module --target wasm32-unknown-unknown --edges normal --prefix none \
    --format '{f} {p}' --color never | sed 's/ (.*//' | sort -u
}
inputs_of_sqlite() {
  hash_files statemachine/service/{sqlite,generated}
  grep -A 1 -x 'name = "libsqlite3-sys"' Cargo.lock
}
inputs_of_engine() {
  hash_files .cargo/module-rustc statemachine/{sdk,service,typescript,wire}
  sed -n '/^\[workspace.package\]/,/^$/p' Cargo.toml # What the SDK and `service` inherit.
}

[ $# = 2 ] || { echo "usage: prebuilt.sh record|check chat|sqlite|engine"; exit 2; }
hash=$("inputs_of_$2" | sha256sum | cut -d ' ' -f 1)
case $1 in
  record) echo "$hash" >"tests/prebuilt/$2.sha256" ;;
  check) grep -qsx "$hash" "tests/prebuilt/$2.sha256" ;;
  *) exit 2 ;;
esac
