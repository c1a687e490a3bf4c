#!/usr/bin/env bash
# Records the profile for profile-guided optimisation (PGO), for `make pgo-profile`: record.sh PROGRAM.
#
# PROGRAM is a `replicator` that counts how often each of its branches is taken, with a `laboratory` of the same build
# beside it. Its nodes serve typical loads, and the sums are committed. With them, the compiler inlines the calls that a
# write passes, and packs that code into few pages.
# The profile changes only the speed: a function that it lacks, or that was edited since, is compiled as usual.
set -euo pipefail
program=$1 generated=$(dirname "$0")/generated
profdata=$(rustc --print target-libdir)/../bin/llvm-profdata
bank=$(dirname "$program")/../modules/bank.wasm
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CACHE_DIRECTORY=$work/cache LLVM_PROFILE_FILE=$work/%p.profraw

run() { # run COMMAND…: runs the command, and keeps only the counts of the nodes that it starts.
  (echo $BASHPID >"$work/pid" && exec "$@")
  rm "$work/$(<"$work/pid").profraw"
}

# The nodes find their modules compiled. Otherwise the compiler's counts would outweigh all others.
for module in bank echo tally; do run "$program" module check --requests 1 "$(dirname "$bank")/$module.wasm" >/dev/null; done

transfers=(--module "$bank" --request '{"transfer":{"from":{random:100000},"to":{random:100000},"amount":1}}')
look_ups=(--module "$bank" --query --request '{"balance":{"account":{random:100000}}}')
run "$program" bench "${transfers[@]}" --seconds 10 --clients 1
for mode in majority chain; do
  run "$program" bench "${transfers[@]}" --seconds 2 --clients 1,64 --connections 64 --mode $mode
  run "$program" bench "${look_ups[@]}" --seconds 2 --clients 1,64 --connections 64 --mode $mode
done
run "$program" bench "${look_ups[@]}" --seconds 1 --clients 1,256 --consistency session
run "$program" bench "${look_ups[@]}" --seconds 1 --unary
run "$program" bench --seconds 1 --clients 1024
run "$program" bench --seconds 1 --unary --tls
run "$program" bench --seconds 1 --bytes 65536
run "$(dirname "$program")/laboratory" applications --seconds 1 --rounds 1 --loads calls,events,live \
  --keys 1000 --listeners 100 --live-queries 1000

mkdir -p "$generated"
# --sparse leaves out the functions that never ran. The compiler would optimise them for size, though other loads need them.
"$profdata" merge --sparse --output "$generated/nodes.profdata" "$work"/*.profraw
rustc -vV >"$generated/compiler.txt"
