#!/usr/bin/env bash
# Checks that the waiting runs of release 0.8 end rightly, also those with lent signals, and beside kills of the node.
#
# Usage: signals.sh                 Checks this build.
#        signals.sh record PROGRAM  Writes the archive, one node's data directory, with the program of release 0.8.
set -euo pipefail
recorder=${2:+$(realpath -e "$2")}
cd "$(dirname "$0")/../.."
. tests/released/cluster.sh "lent signals"
here=tests/released/signals
archive=$here/8bee6b9c.tar.xz

build() { # build NAME [SED_ARGUMENT…]: builds the edited source as $dir/NAME.wasm
  mkdir "$dir/$1"
  cp -R $here/migrations "$dir/$1"
  sed -e '' "${@:2}" $here/app.ts >"$dir/$1/app.ts"
  "$replicator" module build "$dir/$1" --out "$dir/$1.wasm" &>"$dir/build.log" || fail "$1: $(<"$dir/build.log")"
}
send() { "$replicator" call --deadline 60 send --id "$1" --name "$2" --value "$3" >/dev/null; } # send RUN SIGNAL VALUE
events() { "$replicator" query --deadline 60 events --id "$1" | tr -d '"'; }
has_events() { [ "$(events "$1")" = "$2" ]; }
await_events() { eventually has_events "$@" || fail "the run $1 has '$(events "$1")' instead of '$2'"; }
has_rows() { [ "$("$replicator" sql --format jsonl "select 1 from $2" | wc -l)" = "$1" ]; }
await_rows() { eventually has_rows "$@" || fail "there aren't $1 rows in $2"; } # await_rows COUNT TABLE_AND_CONDITION
await_stored_rows() {
  await_rows 6 "rsm_messages where name = '#lent'"
  await_rows 1 "rsm_messages where name = '#withheld'"
  await_rows 1 "rsm_steps where stretch ->> 'after' = 'nothing'"
}
activate() { XDG_STATE_HOME=$dir "$replicator" module activate "$dir/$1.wasm" &>"$dir/activate.log" </dev/null; }
crash() {
  stop KILL n1
  start "$replicator" n1
  wait_until_ready n1
}

configure majority n1
if [ "${1:-}" = record ]; then
  replicator=${recorder:?usage: signals.sh record PROGRAM}
  [[ $("$replicator" --version) = *-8bee6b9c* ]] || fail "$replicator isn't release 0.8"
  build stored
  create "$replicator" "$dir/stored.wasm"
  for run in early:approval approval retried:approval ballot hold braces arrow alone; do
    "$replicator" call --deadline 60 begin --id "${run%:*}" --workflow "${run#*:}" >/dev/null
  done
  for run in braces arrow; do
    await_events $run "trial over"
    send $run left yes
  done
  for run in early approval retried hold; do send $run legal ann; done
  send ballot vote ann
  await_rows 6 "rsm_messages where name = '#lent'"
  send retried retry now
  await_stored_rows
  stop KILL n1
  # `spare` is only filler, which can't be compressed.
  tar -c -C "$dir" --sort=name --owner=0 --group=0 --numeric-owner --exclude=spare nodes >"$dir/all.tar"
  ! grep -qF -e "$dir" -e "$PWD/" -e "$HOME/" "$dir/all.tar" || fail "the files contain paths of this machine"
  xz -9e <"$dir/all.tar" >$archive
  exit
fi

build unchanged
build ported -e '/Becomes peek/s/cx.waitFor/cx.peek/' -e '/Gets always/s/(signal);/(signal, { always: true });/'
tar -xf $archive --no-same-owner -C "$dir"
start "$replicator" n1
wait_until_ready n1
await_stored_rows
send early finance bob
await_events early ann+bob

! activate unchanged || fail "a build of the unchanged source is activated"
named=$(grep -oP 'run "\K\w+(?=" of .*: app.ts:[67]: cx.waitFor \w+ must be all)' "$dir/activate.log" | paste -sd ' ') || true
[ "$named" = "approval arrow ballot braces hold retried" ] || fail "activate names other runs: $(<"$dir/activate.log")"
activate ported || fail "a build of the ported source is rejected: $(<"$dir/activate.log")"
crash

# This wakes a run without ending it, so the next kill comes between the conversion of its row and its end.
send approval retry now
await_rows 0 "rsm_messages where run = 'approval' and name in ('#lent', 'retry')"
crash
for run in approval retried; do send $run finance bob; done
send ballot vote bob
for run in braces arrow; do send $run month may; done
send alone legal ann
"$replicator" workflows --cancel hold >/dev/null
crash

for run in approval retried; do await_events $run ann+bob; done
await_events ballot "ann+bob, then nothing"
for run in braces arrow; do await_events $run "trial over, goodbye"; done
await_events alone ann
await_events hold "undone with ann"
await_rows 0 "rsm_runs where status = 'waiting'"
await_rows 0 "rsm_messages where name != '#note' or value glob '*signal*'"
echo "lent signals: activate names the runs that the unchanged source would fail, and all end rightly under the ported one"
