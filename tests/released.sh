#!/usr/bin/env bash
# Checks that this build is compatible with released versions: released.sh FOLDER. The folder contains the data folders,
# flags and .proto files of each release, and the scripts check.sh and flags.sh to test them. Expects that the programs
# are built.
set -euo pipefail
cd "$(dirname "$0")/.."
released=$(cd "$1" && pwd)
programs=${CARGO_TARGET_DIR:-target}/release
failed=0

# check.sh opens stored data folders, and rolling.sh upgrades a running cluster node by node.
for script in check.sh rolling.sh; do
  timeout 600 "$released/$script" "$(realpath "$programs/replicator")" || failed=1
done

tests/levels.sh "$released" "$programs/replicator" || failed=1

buf=tests/tools/node_modules/.bin/buf
[ -x $buf ] || npm ci --silent --prefix tests/tools
for release in "$released"/*/; do
  name=$(basename "$release")
  for program in replicator chat; do
    gone=$(comm -23 "$release/$program.flags" <("$released/flags.sh" "$programs/$program"))
    [ -z "$gone" ] || { echo "$name: $program no longer has:"; echo "$gone"; failed=1; }
  done
  $buf breaking proto --against "$release/proto" || failed=1
done
[ "$failed" = 0 ] && echo "released: all of it still works"
exit "$failed"
