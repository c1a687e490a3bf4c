#!/usr/bin/env bash
# Checks that this build has all commands, flags and protos of releases: interface.sh FOLDER…, each like last/.
set -euo pipefail
cd "$(dirname "$0")/../.."
failed=0
for program in replicator chat; do
  flags=$(tests/released/flags.sh "${CARGO_TARGET_DIR:-target}/${PROGRAMS:-release}/$program")
  for release; do
    gone=$(LC_ALL=C comm -23 "$release/$program.flags" - <<<"$flags")
    [ -z "$gone" ] || { echo "FAIL $release: $program no longer has:"; echo "$gone"; failed=1; }
  done
done
buf=tests/tools/node_modules/.bin/buf
[ -x $buf ] || npm ci --silent --prefix tests/tools
for release; do $buf breaking proto --against "$release/proto" || failed=1; done
exit $failed
