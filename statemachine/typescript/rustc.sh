#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER for the engine. For crates outside the workspace's folder, Cargo puts the absolute path into the
# hashes of symbols, which decide the order of the code. So this replaces that input, and then acts as for any module.
[[ " $* " != *" --target wasm32-"* ]] || set -- "${@/#metadata=*/metadata=$CARGO_PKG_NAME-$CARGO_PKG_VERSION}"
exec "$(dirname "$0")/../../.cargo/module-rustc" "$@"
