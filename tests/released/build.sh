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
mkdir -p "$work/target/debug"

# Cargo reuses compiled dependencies from a copy of target/debug. In the same folder, or through hard links, it would
# overwrite the current programs and their fingerprints. The lock is Cargo's own.
if compgen -G "$target/debug/deps/lib*" >/dev/null; then
  (cd "$target/debug" &&
    flock .cargo-lock cp -a --reflink=auto --parents .fingerprint build deps/lib* "$work/target/debug")
fi
# With --touch the sources are newer than the copy, so Cargo compiles every crate of the workspace again.
git archive "$commit" | tar -x --touch --no-same-owner -C "$work"

# Dependencies are reused only with the same profile and features: hence the current profiles, and --workspace.
{
  git show "$commit:Cargo.toml" | awk '/^\[/ { is_profile = /^\[profile\./ } !is_profile'
  awk '/^\[/ { is_profile = /^\[profile\./ } is_profile' Cargo.toml
} >"$work/Cargo.toml"
read -ra cargo <<<"${CARGO:-cargo}"
unset CARGO
export CARGO_TARGET_DIR=$work/target CARGO_BUILD_BUILD_DIR=$work/target CARGO_INCREMENTAL=0
(cd "$work" && "${cargo[@]}" build --locked --workspace --bin replicator)
mv "$work/target/debug/replicator" "$out/"
