#!/usr/bin/env bash
# Checks that this build is compatible with releases: released.sh [FOLDER]. Expects that `make` has run.
# tests/released/README.md describes the checks and the folder.
set -euo pipefail
folder=${1:+$(realpath -e "$1")}
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
replicator=$target/release/replicator
here=tests/released
last=$(<$here/last/commit)
[ -x "$replicator" ] || { echo "released: there is no $replicator; run make"; exit 1; }
# Other tests have compiled some of the modules already.
export CACHE_DIRECTORY=$target/tmp/cache
failed=$(mktemp)
trap 'wait; rm "$failed"' EXIT
# With much less than a core for each cluster, the TLS handshakes of `init` time out.
jobs_max=$(nproc)

check() { # check COMMAND…: runs the command beside others, and prints its output and time when it has ended
  while [ "$(jobs -pr | wc -l)" -ge "$jobs_max" ]; do wait -n || true; done
  {
    local began=$SECONDS output
    output=$(timeout 600 "$@" 2>&1) || echo "FAILED: $*" >>"$failed"
    echo "${output:+$output$'\n'}  $((SECONDS - began)) s: $*"
  } &
}

if [ -z "$folder" ]; then
  $here/build.sh
  check $here/interface.sh $here/last
else
  # The folder's scripts have fixed ports. Under this condition, each of them runs in a network of its own.
  is_apart() { command -v ip && unshare -n true; } &>/dev/null
  # check.sh also has fixed paths, so it can't be divided. It takes longest.
  check "$folder/check.sh" "$replicator"
  is_apart || wait
  check "$folder/rolling.sh" "$replicator"
  check $here/upgrade.sh majority "$folder/dc0fdca"
  check $here/upgrade.sh chain "$folder/3ba8a200"
  check $here/upgrade.sh majority "$folder/8d513a82"
  check $here/upgrade.sh chain "$folder/14767d05"
  check $here/interface.sh $here/last "$folder"/*/
fi
for mode in chain majority; do check $here/upgrade.sh $mode ${folder:+"$folder/$last"}; done
for archive in "$here"/stored/*.tar.xz; do check $here/open.sh "$archive"; done
wait
[ ! -s "$failed" ] || { cat "$failed"; exit 1; }
echo "released: all of it still works"
