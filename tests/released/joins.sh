# shellcheck shell=bash disable=SC2154
# The part of upgrade.sh in which nodes join a cluster that runs both programs. It uses that script's functions and
# variables, and ends with the new program on all nodes but $last.
#
# A node of either program joins in three ways: by `member add` of either program, and by its setting `join`. That
# happens twice, with a primary of each program, and the requests go to a follower of the other program.

setting() { sed -n "s/^$2 = \"\(.*\)\"/\1/p" "$dir/$1.toml"; } # setting NODE KEY

# `member add` prefers the primary if it can reach it. So n2, the primary, advertises a client address at which nobody
# listens, and the command must call the follower in its --endpoints.
hide_n2() {
  sed -i "s/^client_address = .*/client_address = \"127.0.0.1:$((first_port + 15))\"\nclient_listen_address = \"${address[n2]}\"/" \
    "$dir/n2.toml"
}

start_n4() { # start_n4 PROGRAM [SETTING]: starts a node with an empty folder, and without `peers`
  rm -rf "$dir/nodes/n4"
  printf '%s = "%s"\n' name n4 mode "$mode" data_dir "$dir/nodes/n4" client_address "${address[n4]}" \
    peer_address "127.0.0.1:$((first_port + 13))" >"$dir/n4.toml"
  printf '%s\n[tls]\nidentity = "%s"\n' "${2:-}" "$dir/certificates/n4.pem" >>"$dir/n4.toml"
  start "$1" n4
}
n4_answers() { "$new" status --endpoints "${address[n4]}" &>/dev/null; }

remove_n4() {
  "$new" member remove n4 &>"$dir/member.log" || fail "n4 can't be removed: $(<"$dir/member.log")"
  stop KILL n4
}

admit_n4() { # admit_n4 FOLLOWER old|new old|new|join: a node with that program joins, by that command or by `join`
  local node=${!2} case="$2 node, way $3, through $1"
  [ ! -v "pid[n4]" ] || remove_n4
  if [ "$3" = join ]; then
    start_n4 "$node" "join = \"$(setting "$1" peer_address)\""
  else
    start_n4 "$node"
    eventually n4_answers || fail "n4 doesn't answer ($case): $(tail -n 3 "$dir/n4.log")"
    "${!3}" member add "${address[n4]}" --endpoints "${address[$1]}" --timeout 60 &>"$dir/member.log" ||
      fail "n4 isn't added ($case): $(<"$dir/member.log")"
  fi
  eventually is_ready n4 || fail "n4 isn't ready ($case): $(<"$dir/status.log")"
}

admit_in_all_ways() { # admit_in_all_ways FOLLOWER: leaves n4 in the cluster, with the new program
  local program way
  eventually "$new" member transfer n2 &>"$dir/member.log" || fail "n2 isn't the primary: $(<"$dir/member.log")"
  for program in old new; do
    for way in join old new; do admit_n4 "$1" $program $way; done
    replicas_are_equal "$new" || fail "the replicas differ after a node with the $program program has joined through $1"
  done
}

# A chain's coordinator decides about members. It has the program of the primary, as the only node with the other program
# has just restarted, and so has handed that role over.
upgrade_with_joins() {
  local node
  address[n4]=127.0.0.1:$((first_port + 12))
  (cd "$dir" && "$old" certificates node n4) >/dev/null
  replace n1 "$new"
  admit_in_all_ways n1
  for node in "${nodes[@]}"; do
    [[ $node = n[13] ]] || replace "$node" "$new"
  done
  replace n3 "$old"
  admit_in_all_ways n3
  nodes+=(n4)
  if [ "$last" != n3 ]; then
    replace "$last" "$old"
    replace n3 "$new"
  fi
}
