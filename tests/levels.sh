#!/usr/bin/env bash
# Tests a rolling upgrade with TLS from a released program of a lower feature level: levels.sh FOLDER [REPLICATOR]. Until
# every member runs the new program, and while an operator holds the upgrade, the level stays low, and a downgrade works.
# Afterwards the level is raised, and the old program refuses the folder with an error that says what to do.
set -euo pipefail
cd "$(dirname "$0")/.."
released=$(cd "$1" && pwd)
new=$(realpath "${2:-${CARGO_TARGET_DIR:-target}/release/replicator}")
port=${PORT:-12100}
dir=$(mktemp -d /tmp/levels.XXXXXX)
declare -A pid=()
stop() {
  for node in "${!pid[@]}"; do kill "${pid[$node]}" 2>/dev/null || true; done
  wait 2>/dev/null || true
}
trap stop EXIT
fail() {
  echo "levels: $mode: $*; the nodes' folders and logs are in $dir" >&2
  exit 1
}
old=$dir/old

run() { # run NODE PROGRAM: starts the node
  local kind=node
  [[ $1 != w* ]] || kind=witness
  "$2" $kind --config "$dir/$mode-$1.toml" >>"$dir/$mode-$1.log" 2>&1 &
  pid[$1]=$!
}
replace() { # replace NODE PROGRAM: restarts the node with the program, and waits until it is ready
  kill "${pid[$1]}"
  wait "${pid[$1]}" 2>/dev/null || true
  run "$1" "$2"
  timeout 60 "$new" status --wait ready --endpoints "${address[$1]}" >/dev/null || fail "$1 isn't ready after 60 s"
}
level() { "$new" limits -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["feature_level"])'; }
limits_are_refused() { # limits_are_refused REASON: checks that limits can't be changed, if that needs a higher level
  local refused
  [ "$level" = 1 ] || return 0
  refused=$("$new" limits --sessions 70000 2>&1) && fail "limits were changed at feature level 1"
  [[ $refused == *"$1"* ]] || fail "the refusal doesn't say that $1: $refused"
}

for upgrade in majority:dc0fdca:1 chain:3ba8a200:2 majority:8d513a82:3; do
  # The released program, its feature level, and why it refuses the folder in the end.
  IFS=: read -r mode commit level <<<"$upgrade"
  remedy="start this node with the program that the other nodes run"
  [ "$level" != 1 ] || remedy="format version 3, this program reads 2; use the program that wrote it"
  rm -rf "${dir:?}/$mode"-*
  rm -f "$old"
  xz -dc "$released/$commit/replicator.xz" >"$old"
  chmod +x "$old"
  nodes=(n1 n2 n3)
  [ "$mode" = majority ] || nodes+=(w1 w2)
  declare -A address=()
  peers=
  for node in "${nodes[@]}"; do
    address[$node]=127.0.0.1:$port
    peers+="{ name = \"$node\", peer_address = \"127.0.0.1:$((port + 1))\" }, "
    port=$((port + 2))
  done
  (cd "$dir" && rm -rf certificates && "$old" certificates node "${nodes[@]}" && "$old" certificates operator me) >/dev/null
  export REPLICATOR_TLS=$dir/certificates/me.pem
  REPLICATOR_ENDPOINTS=$(IFS=,; echo "${address[*]}")
  export REPLICATOR_ENDPOINTS
  for node in "${nodes[@]}"; do
    own=${address[$node]}
    printf '%s\n' "name = \"$node\"" "data_dir = \"$dir/$mode-$node\"" "mode = \"$mode\"" "client_address = \"$own\"" \
      "peer_address = \"127.0.0.1:$((${own#*:} + 1))\"" "peers = [ $peers ]" "[tls]" "identity = \"$dir/certificates/$node.pem\"" >"$dir/$mode-$node.toml"
    run "$node" "$old"
  done
  "$old" init --module "$released/$commit/counter.wasm" >/dev/null
  "$old" call "add levels 1" >/dev/null

  last=${nodes[-1]}
  for node in "${nodes[@]}"; do
    [ "$node" = "$last" ] || replace "$node" "$new"
  done
  sleep 2 # Longer than the primary would need to raise the level.
  [ "$(level)" = "$level" ] || fail "the level was raised before $last had the new program"
  limits_are_refused "$last runs an older program"
  "$old" status --verify >/dev/null || fail "replicas of both programs differ"
  "$new" upgrade --hold >/dev/null || fail "the upgrade can't be held"
  replace "$last" "$new"
  sleep 2
  [ "$(level)" = "$level" ] || fail "the level was raised though the upgrade is held"
  limits_are_refused "holds the upgrade"
  [[ $("$new" status) == *"held at feature level $level by n1, n2"* ]] || fail "status doesn't say that the upgrade is held"
  # The old program can still return, and the hold outlasts the restarts.
  replace n1 "$old"
  replace n1 "$new"
  sleep 2
  [ "$(level)" = "$level" ] || fail "the level was raised after a restart though the upgrade is held"
  "$new" upgrade --finish >/dev/null || fail "the upgrade can't be finished"
  for _ in $(seq 300); do [ "$(level)" = "$level" ] || break; sleep 0.1; done
  [ "$(level)" -gt "$level" ] || fail "the level isn't raised though all members run the new program"
  "$new" limits --sessions 70000 >/dev/null || fail "limits can't be changed though all members know how"
  [ "$("$new" call "add levels 1")" = 2 ] || fail "the counter has lost a call"
  "$new" status --verify >/dev/null || fail "the replicas differ"

  kill "${pid[n1]}"
  wait "${pid[n1]}" 2>/dev/null || true
  run n1 "$old"
  for _ in $(seq 600); do ! grep -q "$remedy" "$dir/$mode-n1.log" || break; sleep 0.1; done
  grep -q "$remedy" "$dir/$mode-n1.log" || fail "the old program doesn't name the cure"
  replace n1 "$new"
  stop
  pid=()
  echo "levels: $mode, from $commit: raised when the last member had the new program"
done
trap - EXIT
rm -rf "$dir"
