#!/usr/bin/env bash
# Builds the engine, and the compiler in compiler/. Then lints both.
#
# Usage: build.sh [FOLDER]    The default is generated/.
# Needs clang, llvm-ar and Rust's target wasm32-wasip1.
# With the same compilers, the files are the same wherever they are built.
set -euo pipefail
out=$(realpath -m "${1:-$(dirname "$0")/generated}")
cd "$(dirname "$0")"
root=$(cd ../.. && pwd)
target=$(cd "$root" && realpath -m "${CARGO_TARGET_DIR:-target}")/engine
wasm=wasm32-unknown-unknown
mkdir -p "$target" "$out"

cargo metadata --locked --format-version 1 >"$target/packages.json"
RQUICKJS_SYS=$(grep -oE '"manifest_path":"[^"]*/rquickjs-sys-[^"/]*' "$target/packages.json" | cut -d '"' -f 4)
export RQUICKJS_SYS
quickjs/build.sh "$RQUICKJS_SYS" "$target/quickjs"

# As in `make modules`, panic messages get paths that don't depend on the machine.
library=$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')
export CARGO_ENCODED_RUSTFLAGS=--remap-path-prefix=$root=.$'\x1f'--remap-path-prefix=$library
export MODULE_RUSTC_WRAPPER=${RUSTC_WRAPPER:-} RUSTC_WRAPPER=$PWD/rustc.sh
touch src/lib.rs # Cargo doesn't know that the C library is new.
cargo rustc --locked --release --target $wasm --target-dir "$target" -- -C strip=debuginfo \
  -C link-arg="$target/quickjs/libquickjs.a" -C link-arg="$RQUICKJS_SYS/vendor/wasi-libc/lib/libc.a"
# The parser recurses, so the compiler gets a stack of 16 MiB.
compiler=(--locked --release --manifest-path compiler/Cargo.toml --target wasm32-wasip1 --target-dir "$target")
cargo rustc "${compiler[@]}" -- -C link-arg=-zstack-size=$((16 << 20))

for module in "$target/$wasm/release/typescript_engine.wasm" "$target/wasm32-wasip1/release/typescript_compiler.wasm"; do
  if grep -qF -e "$root/" -e "${CARGO_HOME:-$HOME/.cargo}/" "$module"; then
    echo "$module holds paths of this machine" >&2
    exit 1
  fi
  # Not compressed, so that git can store the differences between two versions.
  install -m 644 "$module" "$out/${module##*_}"
done

# Clippy needs the bindings of QuickJS, and minutes for swc, so `make verify` doesn't run it.
cargo clippy --locked --release --target $wasm --target-dir "$target" -- -D warnings
cargo clippy "${compiler[@]}" -- -D warnings
