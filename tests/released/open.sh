#!/usr/bin/env bash
# Checks that this build continues with what a release has stored: open.sh ARCHIVE, which record.sh has written.
set -euo pipefail
archive=$(realpath "$1")
cd "$(dirname "$0")/../.."
name=$(basename "$archive" .tar.xz)
kind=${name##*-}
[ "$kind" != accounts ] || exec tests/released/open_accounts.sh "$archive"
. tests/released/cluster.sh "$name"
. tests/released/applications.sh
. tests/released/backup.sh
tar -xf "$archive" --no-same-owner -C "$dir"

if has_tables; then # This also compiles the large module, before any deadline runs.
  has_notes "$(<"$dir/image.answer")" "$dir/saved.snapshot" || fail "the saved snapshot has other rows"
fi

if [ "$kind" = chain ]; then configure chain; else configure majority; fi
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
[[ $("$replicator" fetches -o json) =~ \"held\":\ *false ]] || fail "fetches are held, though the log releases them"
asks_for_rebuild() { [[ $("$replicator" status -o json) = *"rebuild the module"* ]]; }
# The modules of these releases don't name their SDK.
if has_tables && [[ $name = 14767d05-* || $name = 7dceafa0-* ]]; then
  eventually asks_for_rebuild || fail "status doesn't ask to rebuild an outdated module"
else
  ! asks_for_rebuild || fail "status asks to rebuild a current module"
fi
if [ "$kind" = workflows ]; then
  # Reviews 1 and 2 are in the image, and 3 and 4 only in the log.
  end_reviews 1 3
  build() { (cd "$dir/notes" && "$replicator" module build) &>"$dir/build.log"; }
  if [[ $name = 7dceafa0-* ]]; then # This source imports `workflow` from "replicator". Its runs go on under the moved source.
    ! build || fail "a source with the workflows of 0.6 builds"
    grep -q replicator/workflows "$dir/build.log" || fail "the build doesn't name the remedy: $(<"$dir/build.log")"
    cp tests/released/notes/app.ts "$dir/notes"
  fi
  build || fail "the source doesn't build: $(<"$dir/build.log")"
  XDG_STATE_HOME=$dir "$replicator" module activate "$dir"/notes/target/*.wasm &>"$dir/activate.log" </dev/null ||
    fail "a new build of the source is refused: $(<"$dir/activate.log")"
  end_reviews 4 2
  ! asks_for_rebuild || fail "status asks to rebuild a new module"
fi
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
[ "$kind" = workflows ] || exit 0
stop KILL restored

toggle_encryption
report=$("$replicator" backup verify "$dir/store" 2>&1) || fail "the backup is called damaged: $report"
configure majority from-backup
"$replicator" backup restore "$dir/store" --config "$dir/from-backup.toml" >/dev/null </dev/null ||
  fail "the backup is refused"
start "$replicator" from-backup
wait_until_ready from-backup
state | diff "$dir/nodes.state" - || fail "the backup has another state"
end_reviews 1 3
echo "$name: waiting runs go on under the stored module, under a new build, and after a restore of the backup"
