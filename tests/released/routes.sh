#!/usr/bin/env bash
# Upgrades a cluster with routes of release 0.8 by the three steps of the changelog, while a client writes:
# routes.sh [FOLDER]. FOLDER is as for upgrade.sh.
set -euo pipefail
folder=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
. tests/released/cluster.sh "routes of 0.8"
find_old_program "$folder"
here=tests/released/routes
export XDG_STATE_HOME=$dir/state

build() { # build PROGRAM NAME MIGRATION…: builds NAME.ts as $dir/NAME.wasm
  local app=$dir/apps/$2
  mkdir -p "$app/migrations"
  cp "$here/$2.ts" "$app/app.ts"
  cp "${@:3}" "$app/migrations"
  "$1" module build "$app" --out "$dir/$2.wasm" >/dev/null
}
post() { # post NODE PATH JSON [FLAG…]: prints the response's body and status
  curl -s -m 60 -w ' %{http_code}' "http://${address[$1]}/api/$2" -H 'content-type: application/json' -d "$3" "${@:4}"
}
expect() { # expect PATTERN NODE PATH JSON [FLAG…]: sets $response
  response=$(post "${@:2}") || true
  [[ $response =~ $1 ]] || fail "$2 answers /api/$3 with: $response"
}
names_steps() { # names_steps COMMAND…: the command must fail, and point to the changelog
  local said
  ! said=$("$@" 2>&1 </dev/null) || fail "$* succeeds: $said"
  [[ $said = *'See "Routes" in the changelog'* ]] || fail "$* names no step: $said"
}
ann() { echo "{\"name\": \"ann\", \"password\": \"$1\", \"memo\": \"${2:-}\"}"; } # ann PASSWORD [MEMO]
is_stored() { grep -rqF "$1" "$dir/nodes"; }

# Like a load balancer, this tries each node once. n1 comes last, because it begins to serve when the others end.
add_note() { # add_note NUMBER
  local node
  for node in n3 n2 n1; do
    post $node notes "{\"text\": \"$1\"}" -H "authorization: Bearer $token" -H "idempotency-key: $1" >"$dir/$node.response" || true
    [ "$(<"$dir/$node.response")" != "noted 200" ] || return 0
  done
  return 1
}
add_notes() {
  local number=0
  until [ -e "$dir/stop" ]; do
    add_note $((++number)) || exit 1
    echo >>"$dir/notes"
  done
}
noted() { wc -l <"$dir/notes"; }
has_notes() { # has_notes COUNT
  kill -0 "${pid[load]}" 2>/dev/null || fail "no node has served a note: $(tail "$dir"/n?.response)"
  [ "$(noted)" -ge "$1" ]
}
await_notes() { eventually has_notes $(($(noted) + 5)) || fail "no more notes are added"; }
upgrade() { # upgrade NODE
  stop TERM "$1"
  start "$replicator" "$1"
  wait_until_ready "$1"
  await_notes
}

names_steps build "$replicator" old $here/migrations/001_notes.sql
build "$old" old $here/migrations/001_notes.sql
build "$replicator" ported $here/migrations/*
# This also caches the compiled code for the nodes of 0.8.
"$old" module check "$dir/ported.wasm" &>"$dir/check.log" || fail "0.8 rejects the rebuilt module: $(<"$dir/check.log")"

configure majority
create "$old" "$dir/old.wasm"
expect '^welcome 200$' n1 users "$(ann "correct horse" memo-for-the-old-module)"
expect ' 200$' n1 login "$(ann "correct horse")"
token=${response% *}
is_stored memo-for-the-old-module || fail "the search doesn't find a request that 0.8 has logged"
touch "$dir/notes"
add_notes &
pid["load"]=$!
await_notes

names_steps "$replicator" upgrade
upgrade n1
[[ $("$replicator" status) = *"n1: the module's routes"* ]] || fail "status doesn't report the routes"
expect 'rebuild.* 503$' n1 login "$(ann "correct horse" memo-not-for-the-log)"

"$replicator" module activate --endpoints "${address[n1]}" "$dir/ported.wasm" &>"$dir/activate.log" </dev/null ||
  fail "$(<"$dir/activate.log")"
await_notes
expect 'executed already.* 422$' n1 notes '{"text": "1"}' -H "authorization: Bearer $token" -H "idempotency-key: 1"
expect 'executed already.* 422$' n1 notes '{"text": "2"}' -H "authorization: Bearer $token" -H "idempotency-key: 1" \
  -H "x-other-token: rsmtoken$(printf %035d 0)"
for node in n2 n3; do expect ' 40[45]$' $node login "$(ann "correct horse" memo-not-for-the-log)"; done
expect ' 401$' n1 login "$(ann "wrong horse" memo-not-for-the-log)"
expect ' 200$' n1 login "$(ann "correct horse" memo-not-for-the-log)"

upgrade n2
upgrade n3
touch "$dir/stop"
wait "${pid[load]}" || fail "no node has served a note: $(tail "$dir"/n?.response)"
unset "pid[load]"
count=$(noted)
rows=$("$replicator" sql --format jsonl 'select count(*) as notes, count(distinct text) as texts from note')
[ "$rows" = "{\"notes\":$count,\"texts\":$count}" ] || fail "$count notes were added, but the table has $rows"
# shellcheck disable=SC2119 # Without a commit, this is the level of the work tree.
eventually has_level "$(source_level)" || fail "the feature level doesn't rise"
names_steps "$replicator" module activate --skip-check --yes "$dir/old.wasm"
"$replicator" status --verify >/dev/null || fail "the replicas differ"

stop KILL "${nodes[@]}"
for secret in memo-not-for-the-log "correct horse" "$token"; do
  ! is_stored "$secret" || fail "a node has stored \"$secret\""
done
"$replicator" replay "$dir/nodes/n2" &>"$dir/replay.log" || fail "the log doesn't replay: $(<"$dir/replay.log")"
echo "$title: some node has served each of $count notes, once; the password and the token still work"
