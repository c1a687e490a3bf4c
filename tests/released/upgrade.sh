#!/usr/bin/env bash
# Upgrades a cluster with TLS node by node to this build, while a client of the release writes: upgrade.sh MODE
# [FOLDER]. The release is the last one. Its program is from build.sh, or replicator.xz in FOLDER. Halfway through the
# upgrade, nodes of both programs join (joins.sh).
#
# Until every member runs the new program, and while an operator holds the upgrade, the feature level stays, and a
# downgrade works. If this build has a higher level, it is then raised, and the old program refuses the folder with an
# error that says what to do. Otherwise the old program can still return.
set -euo pipefail
mode=${1:?usage: upgrade.sh majority|chain [FOLDER]} folder=${2:+$(realpath "$2")}
cd "$(dirname "$0")/../.."
commit=$(<tests/released/last/commit)
. tests/released/cluster.sh "upgrade from $commit, $mode"
. tests/released/joins.sh
new=$replicator
find_old_program "$folder"
module=$dir/counter.wasm
tar -xOf "tests/released/stored/$commit-majority.tar.xz" --wildcards 'nodes/n1/modules/*.wasm' >"$module"
old_level=$(source_level "$commit")
new_level=$(source_level)

answered() { wc -l <"$dir/answers"; }
has_more_answers() { # has_more_answers COUNT
  kill -0 "${pid[load]}" 2>/dev/null || fail "calls have failed: $(tail -n 3 "$dir/load.log")"
  [ "$(answered)" -gt "$1" ]
}
replace() { # replace NODE PROGRAM: restarts the node with the program, and waits until it is ready and calls succeed
  stop TERM "$1"
  start "$2" "$1"
  wait_until_ready "$1"
  eventually has_more_answers "$(answered)" || fail "no call is answered after the restart of $1"
}
write_calls() {
  until [ -e "$dir/stop" ]; do
    [ -e "$dir/pause" ] || { echo >>"$dir/calls"; echo "add load 1"; }
    sleep 0.02
  done
}
is_all_answered() { [ "$(answered)" = "$(wc -l <"$dir/calls")" ]; }
replicas_are_equal() { # replicas_are_equal PROGRAM: pauses the load, as a state that changes can't be hashed
  touch "$dir/pause"
  eventually is_all_answered || fail "calls have no answer: $(tail -n 3 "$dir/load.log")"
  "$1" status --verify >/dev/null && rm "$dir/pause"
}
level_stays() {
  [ "$old_level" = "$new_level" ] || sleep 2 # Longer than the primary would need to raise the level.
  has_level "$old_level"
}

configure "$mode"
hide_n2
(cd "$dir" && "$old" certificates node "${nodes[@]}" && "$old" certificates operator me) >/dev/null
export REPLICATOR_TLS=$dir/certificates/me.pem
for node in "${nodes[@]}"; do printf '[tls]\nidentity = "%s"\n' "$dir/certificates/$node.pem" >>"$dir/$node.toml"; done
create "$old" "$module"
eventually has_level "$old_level" || fail "the release doesn't reach feature level $old_level"
touch "$dir/answers"
mkfifo "$dir/input"
write_calls >"$dir/input" &
pid["writer"]=$!
"$old" call --window 8 --deadline 30 --stdin <"$dir/input" >"$dir/answers" 2>"$dir/load.log" &
pid["load"]=$!
eventually has_more_answers 0 || fail "the release answers no call"

# The release backs up the cluster throughout, and this build continues its store in the end.
follow() { "$1" backup follow "$dir/store" 2>>"$dir/follow.log" & pid["follow"]=$!; } # follow PROGRAM
is_backed_up() { "$new" status | grep -x "backup: [01] s old" >/dev/null; }
follow "$old"

last=${nodes[-1]}
upgrade_with_joins
level_stays || fail "the level was raised before $last had the new program"
replicas_are_equal "$old" || fail "replicas of both programs differ"
if [ "$mode" = chain ] && [ "$commit" = 8bee6b9c ]; then # That release stores a least length of 1, and can't change it.
  limits() { "$new" limits --endpoints "${address[n1]}" "$@" 2>&1; }
  [[ $(limits) =~ least-length\ +1 ]] || fail "the chain has lost its least length: $(limits)"
  [[ $(limits --least-length 2) = *"program of $last"* ]] || fail "the least length doesn't wait for $last"
fi
"$new" upgrade --hold >/dev/null || fail "the upgrade can't be held"
replace "$last" "$new"
level_stays || fail "the level was raised though the upgrade is held"
[[ $("$new" status) == *"held at feature level $old_level by n1, n2"* ]] || fail "status doesn't show the hold"
if [ "$old_level" -lt 7 ]; then # The old program couldn't decode the entry.
  echo "max_counters=20000" >"$dir/app.config"
  told=$("$new" app-config "$dir/app.config" 2>&1) && fail "the configuration changes though the upgrade is held"
  [[ $told == *"upgrade --finish"* ]] || fail "app-config doesn't name the hold: $told"
fi
# The old program can still return, and the hold outlasts the restarts.
replace n1 "$old"
replicas_are_equal "$new" || fail "the replicas differ after a downgrade"
replace n1 "$new"
level_stays || fail "the level was raised after a restart though the upgrade is held"
"$new" upgrade --finish >/dev/null || fail "the upgrade can't be finished"
eventually has_level "$new_level" || fail "the level isn't $new_level though all members run the new program"
echo "max_counters=30000" >"$dir/app.config"
"$new" app-config "$dir/app.config" >/dev/null || fail "the configuration of the release's module can't be changed"
"$new" limits --sessions 70000 >/dev/null || fail "limits can't be changed though all members know how"
replicas_are_equal "$new" || fail "the replicas differ"

eventually is_backed_up || fail "the release doesn't back up new nodes: $(tail -n 3 "$dir/follow.log")"
stop TERM follow
follow "$new"

if [ "$old_level" = "$new_level" ]; then
  "$new" snapshot take n1 >/dev/null
  replace n1 "$old"
else
  remedy="start this node with the program that the other nodes run"
  stop TERM n1
  start "$old" n1
  eventually grep -q "$remedy" "$dir/n1.log" || fail "the old program doesn't name the cure"
  replace n1 "$new"
fi

touch "$dir/stop"
wait "${pid[load]}" || fail "calls have failed: $(tail -n 3 "$dir/load.log")"
unset "pid[load]" "pid[writer]"
calls=$(wc -l <"$dir/calls")
seq "$calls" | cmp - "$dir/answers" || fail "a call was lost, or executed twice"
[ "$("$new" call "add load 1")" = $((calls + 1)) ] || fail "the counter isn't at $calls"
replicas_are_equal "$new" || fail "the replicas differ in the end"
eventually is_backed_up || fail "the release's store isn't continued: $(tail -n 3 "$dir/follow.log")"
stop TERM follow
verified=$("$new" backup verify "$dir/store" 2>&1) || fail "the continued store is damaged: $verified"
[ "$(grep -c restorable <<<"$verified")" = 1 ] || fail "the continued store has several spans: $verified"
stop KILL "${nodes[@]}"
unset REPLICATOR_TLS
configure majority restored
"$new" backup restore "$dir/store" --config "$dir/restored.toml" &>"$dir/restore.log" </dev/null ||
  fail "the continued store is refused: $(<"$dir/restore.log")"
start "$new" restored
wait_until_ready restored
[ "$("$new" call "add load 1")" = $((calls + 2)) ] || fail "the continued store lacks calls"
[ "$("$new" app-config)" = max_counters=30000 ] || fail "the continued store lacks the new configuration"
echo "$title: feature level $old_level to $new_level; $calls calls, each executed once"
