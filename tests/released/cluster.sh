# shellcheck shell=bash
# Runs a cluster on free ports, in the temporary folder $dir. Source it in the root of the repository, with a title for
# messages as the argument.
title=$1
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
replicator=$target/${PROGRAMS:-release}/replicator
dir=$(mktemp -d -t released.XXXXXX)
declare -A pid=() address=()
unset "${!REPLICATOR_@}"
export CACHE_DIRECTORY=$target/tmp/cache

finish() {
  local status=$?
  stop KILL "${!pid[@]}"
  if [ $status = 0 ]; then rm -rf "$dir"; else echo "FAIL $title: the nodes' folders and logs are in $dir" >&2; fi
}
trap finish EXIT
trap 'exit 1' INT TERM

fail() {
  echo "FAIL $title: $*" >&2
  exit 1
}

eventually() { # eventually COMMAND…: repeats the command until it succeeds, for at most a minute
  local deadline=$((SECONDS + 60))
  until "$@"; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.1
  done
}

# Sets $port to the first of 16 unused ports, below the range of outgoing connections. A lock keeps other scripts away
# from them, also while a node restarts.
reserve_ports() {
  local lock
  port=$((10240 + RANDOM % 1360 * 16))
  mkdir -p "$target/tmp/ports"
  exec {lock}>"$target/tmp/ports/$port"
  flock --nonblock "$lock" && ! grep -q ":$(printf %03X $((port / 16))). " /proc/net/tcp*
}

configure() { # configure MODE [NODE…]: sets $nodes and $first_port, and writes $dir/NODE.toml. Names of witnesses begin with w
  local node port peers=
  nodes=("${@:2}") address=()
  if [ $# = 1 ]; then
    nodes=(n1 n2 n3)
    [ "$1" = majority ] || nodes+=(w1 w2)
  fi
  eventually reserve_ports || fail "no ports are free"
  # shellcheck disable=SC2034 # joins.sh uses the ports that are left.
  first_port=$port
  for node in "${nodes[@]}"; do
    address[$node]=127.0.0.1:$port
    printf '%s = "%s"\n' name "$node" mode "$1" data_dir "$dir/nodes/$node" \
      client_address "${address[$node]}" peer_address "127.0.0.1:$((port + 1))" >"$dir/$node.toml"
    peers+="{ name = \"$node\", peer_address = \"127.0.0.1:$((port + 1))\" }, "
    port=$((port + 2))
  done
  for node in "${nodes[@]}"; do echo "peers = [ $peers]" >>"$dir/$node.toml"; done
  REPLICATOR_ENDPOINTS=$(for node in "${nodes[@]}"; do echo "${address[$node]}"; done | paste -sd ,)
  export REPLICATOR_ENDPOINTS
}

start() { # start PROGRAM NODE…
  local node kind
  for node in "${@:2}"; do
    if [[ $node = w* ]]; then kind=witness; else kind=node; fi
    "$1" $kind --config "$dir/$node.toml" >>"$dir/$node.log" 2>&1 &
    pid[$node]=$!
  done
}

stop() { # stop SIGNAL NODE…
  local node
  for node in "${@:2}"; do kill "-$1" "${pid[$node]}" || true; done
  for node in "${@:2}"; do
    wait "${pid[$node]}" || true
    unset "pid[$node]"
  done
} 2>/dev/null

is_ready() { # is_ready NODE: ends the script if the node has ended
  kill -0 "${pid[$1]}" 2>/dev/null || fail "$1 has ended: $(tail -n 3 "$dir/$1.log")"
  "$replicator" status --endpoints "${address[$1]}" --wait ready --timeout 2 &>"$dir/status.log"
}

wait_until_ready() { # wait_until_ready NODE…
  local node
  for node; do
    eventually is_ready "$node" || fail "$node isn't ready: $(<"$dir/status.log")"
  done
}

create() { # create PROGRAM MODULE: starts all nodes, and makes them a cluster
  start "$1" "${nodes[@]}"
  # `init` does nothing until all nodes reach each other.
  eventually "$1" init --module "$2" &>"$dir/init.log" || fail "there is no cluster: $(tail -n 1 "$dir/init.log")"
  wait_until_ready "${nodes[@]}"
}

find_old_program() { # find_old_program [FOLDER]: sets $old to the last release's program, from FOLDER or from build.sh
  old=$target/released/$(<tests/released/last/commit)/replicator
  if [ -n "${1:-}" ]; then
    old=$dir/old
    xz -dc "$1/replicator.xz" >"$old"
    chmod +x "$old"
  fi
  [ -x "$old" ] || fail "there is no $old; tests/released/build.sh builds it"
}

members() { node tests/released/members.mjs "${address[n1]}" "$@" || fail "members.mjs $*"; } # members ACTION FIRST END

has_level() { [[ $("$replicator" limits -o json) =~ \"feature_level\":\ *$1[^0-9] ]]; }

source_level() { # source_level [COMMIT]: prints the feature level of the commit, or of the work tree
  git grep -hoP 'const FEATURE_LEVEL: u8 = \K\d+' "$@" -- replicator ||
    fail "git finds no FEATURE_LEVEL in ${1:-the work tree}; a shallow clone needs git fetch --unshallow"
}
