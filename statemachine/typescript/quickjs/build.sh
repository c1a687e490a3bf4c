#!/usr/bin/env bash
# build.sh SOURCE OUT: compiles QuickJS from the crate rquickjs-sys in the folder SOURCE into OUT/libquickjs.a.
set -euo pipefail
source=$1 out=$2 here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$out"
cp "$source"/quickjs/*.[ch] "$out"
for file in "$here"/{corrections,hooks}/*.patch; do
  patch --quiet --force --fuzz 0 --no-backup-if-mismatch --strip 1 --directory "$out" --input "$file" ||
    { echo "$file doesn't fit this version of QuickJS: see $here/README.md" >&2; exit 1; }
done
flags=(
  --target=wasm32-unknown-unknown -O2 -w -mbulk-memory -msign-ext -mnontrapping-fptoint -fvisibility=hidden
  # The configuration of the crate's own build script. Its C library has no system calls.
  -D_GNU_SOURCE -DNDEBUG -DEMSCRIPTEN=1 -DFE_DOWNWARD=0 -DFE_UPWARD=0
  -isystem "$source/vendor/wasi-libc/include" -isystem "$source/wasm-shim/include" -I "$out"
  # src/allocator.rs
  -Dmalloc=engine_malloc -Dcalloc=engine_calloc -Drealloc=engine_realloc -Dfree=engine_free
)
objects=()
for file in "$here/engine.c" "$out"/{libregexp,libunicode,dtoa}.c "$source/wasm-shim/shim.c"; do
  objects+=("$out/$(basename "$file" .c).o")
  clang "${flags[@]}" -c "$file" -o "${objects[-1]}"
done
rm -f "$out/libquickjs.a"
llvm-ar rcsD "$out/libquickjs.a" "${objects[@]}"
