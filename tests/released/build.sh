#!/usr/bin/env bash
# Builds target/released/COMMIT/replicator without optimisation, unless it exists: build.sh [COMMIT]. The default is the
# last release.
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=${1:-$(<tests/released/last/commit)}
[[ $commit =~ ^[0-9a-f]{7,40}$ ]] || { echo "released: name the commit by its hash, not as $commit"; exit 1; }
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
out=$target/released/$commit
[ ! -x "$out/replicator" ] || exit 0
git cat-file -e "$commit^{commit}" || { echo "released: this needs the history: git fetch --unshallow"; exit 1; }
mkdir -p "$out"
work=$(mktemp -d "$out/build.XXXXXX")
trap 'rm -rf "$work"' EXIT
git archive "$commit" | tar -x --no-same-owner -C "$work"
read -ra cargo <<<"${CARGO:-cargo}"
unset CARGO
export CARGO_TARGET_DIR=$work/target CARGO_BUILD_BUILD_DIR=$work/target CARGO_INCREMENTAL=0
(cd "$work" && "${cargo[@]}" build --locked --workspace --bin replicator)
mv "$work/target/debug/replicator" "$out/"
