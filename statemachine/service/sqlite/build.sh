#!/usr/bin/env bash
# Builds libsqlite3.a for modules, from the source in the crate libsqlite3-sys. `make sqlite` runs it.
#
# Usage: build.sh [FOLDER [FLAG…]]    The default is ../generated. The flags are for clang, such as -DSQLITE_DEBUG.
# Needs Debian 12's packages clang, llvm, lld and wasi-libc. With these versions, the result is always the same.
set -euo pipefail
export LC_ALL=C

here=$(cd "$(dirname "$0")" && pwd)
out=$(realpath -m "${1:-$here/../generated}")
libc=/usr/lib/wasm32-wasi/libc.a
manifest=$(cargo metadata --locked --format-version 1 --manifest-path "$here/../Cargo.toml" |
  grep -o '"manifest_path":"[^"]*/libsqlite3-sys-[^"/]*/Cargo.toml"' | cut -d '"' -f 4)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# With copies, no path of this machine gets into the object.
cp "$here"/*.[ch] "$(dirname "$manifest")/sqlite3/sqlite3.c" .
for name in in_place keys; do patch --quiet --force --fuzz 0 sqlite3.c "$here/$name.patch"; done
clang --target=wasm32-wasi -O2 -mbulk-memory -msign-ext -mnontrapping-fptoint -mmutable-globals \
  -fvisibility=hidden "${@:2}" -c module.c -o sqlite3.o

# The linker says which members of the C library SQLite needs. They stay separate members, so that a module can link
# the whole library too. Rust's own library has the functions mem*.
members=$(wasm-ld --relocatable --trace sqlite3.o "$libc" -o linked.o |
  sed -n 's/.*libc\.a(\(.*\))$/\1/p' | grep -vxE 'mem(cpy|move|set|cmp)\.o' | sort -u)
mapfile -t members <<<"$members"
llvm-ar x "$libc" "${members[@]}"
llvm-ar rcsD libsqlite3.a sqlite3.o "${members[@]}"

# A module can't have imports, so Rust's library must define whatever is still missing.
symbols() { llvm-nm --format=just-symbols "$1" libsqlite3.a | grep -v ':$' | sort -u; }
missing=$(comm -23 <(symbols --undefined-only) <(symbols --defined-only) |
  grep -vxE 'mem(cpy|move|set|cmp)|__multi3|__stack_pointer|__indirect_function_table|module_assertion_failed|' || true)
if [[ -n $missing ]]; then
  echo "libsqlite3.a needs symbols that no module has: $missing" >&2
  exit 1
fi
mkdir -p "$out"
cp libsqlite3.a "$out/"
