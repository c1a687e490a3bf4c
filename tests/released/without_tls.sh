#!/usr/bin/env bash
# Upgrades a cluster without TLS node by node, as the changelog says, while a client of the release writes:
# without_tls.sh [FOLDER]. The nodes have three addresses that aren't loopback, in a network namespace of their own.
set -euo pipefail
[ -n "${IS_IN_NAMESPACE:-}" ] || IS_IN_NAMESPACE=1 exec unshare --net "$0" "$@"
folder=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
commit=$(<tests/released/last/commit)
. tests/released/cluster.sh "upgrade from $commit, without TLS"
find_old_program "$folder"
module=$dir/counter.wasm
tar -xOf "tests/released/stored/$commit-majority.tar.xz" --wildcards 'nodes/n1/modules/*.wasm' >"$module"
export HOME=$dir

ip link set lo up
configure majority
for number in 1 2 3; do
  host=192.0.2.$number port=${address[n$number]#*:}
  ip address add "$host/32" dev lo
  sed -i -E "s/127\.0\.0\.1:($port|$((port + 1)))\"/$host:\1\"/g" "$dir"/n?.toml
  address[n$number]=$host:$port
done
REPLICATOR_ENDPOINTS=${address[n1]},${address[n2]},${address[n3]}
create "$old" "$module"

write_calls() { until [ -e "$dir/stop" ]; do echo >>"$dir/calls"; echo "add load 1"; sleep 0.02; done; }
mkfifo "$dir/input"
write_calls >"$dir/input" &
pid["writer"]=$!
"$old" call --window 8 --deadline 30 --stdin <"$dir/input" >"$dir/answers" 2>"$dir/load.log" &
pid["load"]=$!

# An operator who skips the step gets an error that names it, with the exit code at which systemd doesn't try again.
stop TERM n1
code=0
timeout 60 "$replicator" node --config "$dir/n1.toml" 2>"$dir/skipped.log" || code=$?
[ $code = 2 ] || fail "without the step, n1 ends with $code: $(<"$dir/skipped.log")"
grep -q 'private_network = true.*Clusters without TLS' "$dir/skipped.log" || fail "n1 says: $(<"$dir/skipped.log")"
start "$old" n1
wait_until_ready n1

(umask 077 && openssl rand -hex 32 >"$HOME/.replicator-secret")
for node in "${nodes[@]}"; do
  stop TERM "$node"
  sed -i '1i private_network = true' "$dir/$node.toml"
  start "$replicator" "$node"
  wait_until_ready "$node"
done

touch "$dir/stop"
wait "${pid[load]}" || fail "calls have failed: $(tail -n 3 "$dir/load.log")"
unset "pid[load]" "pid[writer]"
calls=$(wc -l <"$dir/calls")
seq "$calls" | cmp - "$dir/answers" || fail "a call was lost, or executed twice"
[ "$("$replicator" call "add load 1")" = $((calls + 1)) ] || fail "the counter isn't at $calls"
"$replicator" status --verify >/dev/null || fail "the replicas differ"

mkdir "$dir/stranger"
! HOME=$dir/stranger "$replicator" limits &>"$dir/stranger.log" || fail "a caller without the secret is an operator"
grep -q REPLICATOR_SECRET_FILE "$dir/stranger.log" || fail "a caller without the secret reads: $(<"$dir/stranger.log")"
HOME=$dir/stranger REPLICATOR_SECRET_FILE=$dir/.replicator-secret "$replicator" limits >/dev/null || fail "the secret is refused"
echo "$title: $calls calls, each executed once"
