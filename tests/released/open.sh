#!/usr/bin/env bash
# Checks that this build continues with what a release has stored: open.sh ARCHIVE, which record.sh has written.
set -euo pipefail
archive=$(realpath "$1")
cd "$(dirname "$0")/../.."
name=$(basename "$archive" .tar.xz)
kind=${name##*-}
. tests/released/cluster.sh "$name"
. tests/released/applications.sh
tar -xf "$archive" --no-same-owner -C "$dir"

if [ "$kind" = tables ]; then # This also compiles the large module, before any deadline runs.
  rows=$("$replicator" sql --from "$dir/saved.snapshot" --format jsonl 'select id from note' | wc -l)
  [ "$rows" = "$(<"$dir/image.answer")" ] || fail "the saved snapshot has $rows rows"
fi

configure "${kind/tables/majority}"
# A running node would repair what it can't read, from its log or its peers.
for node in "${nodes[@]}"; do
  report=$("$replicator" log verify --data-dir "$dir/nodes/$node" 2>&1) || fail "$node's folder is unreadable: $report"
done
start "$replicator" "${nodes[@]}"
wait_until_ready "${nodes[@]}"
state | diff "$dir/nodes.state" - || fail "the folders have another state"
for session in "$dir"/*.session; do
  add --session "$session" | diff "${session%.*}.answer" - || fail "a repeated request gets another answer"
done
[ "$(add --session "$dir/log.session")" = $(($(<"$dir/log.answer") + 1)) ] || fail "the session doesn't continue"
"$replicator" status --verify >/dev/null || fail "the replicas differ"
stop KILL "${nodes[@]}"

configure majority restored
"$replicator" snapshot restore "$dir/saved.snapshot" --config "$dir/restored.toml" >/dev/null ||
  fail "the saved snapshot is refused"
start "$replicator" restored
wait_until_ready restored
state | diff "$dir/saved.state" - || fail "the saved snapshot has another state"
[ "$(add)" = $(($(<"$dir/image.answer") + 1)) ] || fail "the restored cluster doesn't continue"
echo "$name: folders, sessions and the saved snapshot are whole"
