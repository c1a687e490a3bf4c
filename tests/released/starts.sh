#!/usr/bin/env bash
# Checks that each start with `again: true` that the last release's engine has stored gets its run under this build's
# engine: starts.sh [FOLDER]. FOLDER is as for upgrade.sh. Release 0.8 stores all starts during a run in one row.
set -euo pipefail
folder=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
. tests/released/cluster.sh "stored starts"
find_old_program "$folder"

enqueue() { "$replicator" call --deadline 60 enqueue --task "$1" >/dev/null; }
has_done() { [ "$("$replicator" query --deadline 60 tasks | tr -d '"')" = "$1" ]; }

cp -R tests/released/queue "$dir/app"
"$old" module build "$dir/app" --out "$dir/old.wasm" >/dev/null
"$replicator" module build "$dir/app" --out "$dir/new.wasm" >/dev/null
configure majority n1
create "$replicator" "$dir/old.wasm"
for task in a b c d; do enqueue $task; done
"$replicator" module activate "$dir/new.wasm" &>"$dir/activate.log" </dev/null || fail "$(<"$dir/activate.log")"
enqueue e
! "$replicator" module rollback &>"$dir/rollback.log" </dev/null || fail "a rollback may drop starts unasked"
grep -q "older SDK" "$dir/rollback.log" || fail "$(<"$dir/rollback.log")"
for tasks in a ab abc abcd abcde; do
  "$replicator" call --deadline 60 proceed >/dev/null
  eventually has_done $tasks || fail "the tasks $tasks aren't done"
done
echo "$title: each gets its run"
