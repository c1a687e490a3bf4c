#!/usr/bin/env bash
# Checks that this build is compatible with releases: released.sh [FOLDER]. Expects that `make` has run.
# tests/released/README.md describes the checks and the folder.
set -euo pipefail
folder=${1:+$(realpath -e "$1")}
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
replicator=$target/${PROGRAMS:-release}/replicator
here=tests/released
last=$(<$here/last/commit)
[ -x "$replicator" ] || { echo "released: there is no $replicator; run make"; exit 1; }
# Other tests have compiled some of the modules already.
export CACHE_DIRECTORY=$target/tmp/cache
failed=$(mktemp)
trap 'wait; rm "$failed"' EXIT
# With much less than a core for each cluster, the TLS handshakes of `init` time out.
jobs_max=$(nproc)

run() { # run COMMAND…: runs a check of one release, and prints its output and time when it has ended
  local began=$SECONDS output status=0
  output=$(timeout 600 "$@" 2>&1) || status=$?
  case $status in
    0) ;;
    124) echo "TIMEOUT, without a verdict on the data: $*" >>"$failed" ;;
    *) echo "FAILED: $*" >>"$failed" ;;
  esac
  echo "${output:+$output$'\n'}  $((SECONDS - began)) s: $*"
}
start() { # start COMMAND…: starts the command in the background, as soon as a core is free
  while [ "$(jobs -pr | wc -l)" -ge "$jobs_max" ]; do wait -n || true; done
  "$@" &
}
check() { start run "$@"; }
open_each_release() { # Checks the folder's stored data, one release after the other.
  local release
  for release in "$folder"/*/; do run "$folder/check.sh" "$replicator" "$(basename "$release")"; done
}

if [ -z "$folder" ]; then
  $here/build.sh
else
  # The folder's scripts have fixed ports. Under this condition, each of them runs in a network of its own.
  is_apart() { command -v ip && unshare -n true; } &>/dev/null
  # check.sh also has fixed paths, so its runs can't overlap. It takes longest.
  start open_each_release
  is_apart || wait
  check "$folder/rolling.sh" "$replicator"
fi
check $here/interface.sh
for mode in chain majority; do check $here/upgrade.sh $mode ${folder:+"$folder/$last"}; done
check $here/without_tls.sh ${folder:+"$folder/$last"}
check $here/accounts.sh ${folder:+"$folder/$last"}
check $here/routes.sh ${folder:+"$folder/$last"}
check $here/signals.sh
check $here/starts.sh ${folder:+"$folder/$last"}
for archive in "$here"/stored/*.tar.xz; do check $here/open.sh "$archive"; done
wait
[ ! -s "$failed" ] || { cat "$failed"; exit 1; }
echo "released: all of it still works"
