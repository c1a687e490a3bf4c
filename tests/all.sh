#!/usr/bin/env bash
# Runs what `make test-all` adds to `make test`, or the steps that are given as arguments. Needs root, the tools of
# tests/install.sh, and the programs and tests of both profiles. A step that lacks something fails. No step is tried twice.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
target=${CARGO_TARGET_DIR:-target}
release=$target/release
# With --package instead of --workspace, dependencies would be compiled again with other features.
test=("${CARGO:-cargo}" test --locked --workspace --no-fail-fast)
export PROGRAMS=release CHOICE=${CHOICE:-0}

step_embedded() { # The committed chat modules are what the sources give. `make embed-chat` updates them.
  cmp {"$target/modules",replicator/tools/dev/generated}/chat.wasm &&
    cmp {"$target/modules",replicator/tools/dev/generated}/chat-v1.wasm
}
step_sqlite() { # The committed SQLite is what the sources give. `make sqlite` updates it.
  local out=$target/prebuilt/sqlite
  tests/prebuilt.sh check sqlite ||
    { statemachine/service/sqlite/build.sh "$out" && cmp {"$out",statemachine/service/generated}/libsqlite3.a; }
}
step_engine() { # The committed engine for TypeScript is what the sources give. `make engine` updates it.
  local out=$target/prebuilt/engine
  tests/prebuilt.sh check engine ||
    { statemachine/typescript/build.sh "$out" && diff -rq "$out" statemachine/typescript/generated; }
}
searches=(--test model --test machine --test chat)
step_searches() { "${test[@]}" "${searches[@]}" -- --ignored; } # Tests that compute for long.
step_components() { # All other ignored tests without a cluster. They need root, or a recent kernel.
  "${test[@]}" "${searches[@]}" --test seeds -- --ignored --list | sed -n 's/\(.*\): test$/--skip \1/p' |
    xargs "${test[@]}" --exclude replicator-tests --tests -- --ignored --skip ::child_
}
# Prints the long tests of `torture` and `bench` that other values of CHOICE run: two thirds of them. Each of them keeps
# all other clusters waiting.
tests_of_other_turns() {
  "${test[@]}" --test end_to_end -- --ignored --list torture::torture_ torture::bench_ |
    awk -v turn=$((CHOICE % 3)) 'sub(/: test$/, "") && count++ % 3 != turn'
}
step_clusters() { # All other end-to-end tests: further cases, and those that need browsers, proxies or other languages.
  local others
  tests/precompile.sh "$target"/modules/{chat,chat-v1,auction,hall,mailer,shop,tally,shop-tables,bank}.wasm \
    statemachine/typescript/tests/app.ts || return
  mapfile -t others < <(tests_of_other_turns)
  [ ${#others[@]} != 0 ] || { echo "found no tests of torture and bench"; return 1; }
  printf 'Left to other values of CHOICE: %s\n' "${others[@]}"
  RUST_TEST_THREADS=$((2 * $(nproc))) "${test[@]}" --test end_to_end -- --ignored \
    --skip={cuts,power,disks,transfer,street}:: "${others[@]/#/--skip=}"
}
step_judge() { # TypeScript gives the same results in a module as with tsc and Node.js. Shares the cache of the clusters.
  CACHE_DIRECTORY=${CACHE_DIRECTORY:-$PWD/target/tmp/cache} node tests/typescript/judge/judge.mjs
}
step_faults() { STRICT=1 CUT_EVERY=5 SEED=$((CHOICE + 1)) tests/faults.sh cuts power disks transfers; }
step_torture() { # One of three long runs, in one of both modes.
  local modes=(majority chain) runs=("--rounds 10 --wipe --full-disk" "--rounds 10 --swap --limits" "--rounds 5 --tables --swap")
  xargs "$release/replicator" torture --seed "$CHOICE" --mode "${modes[CHOICE % 2]}" <<<"${runs[CHOICE % 3]}"
}
step_fuzz() { FUZZ_TARGET=loader FUZZ_CASES=300 "${test[@]}" --test fuzz; }
step_simulation() {
  # Each commit also gets seeds that have never run.
  local first=$((0x$(git rev-parse --short=8 HEAD 2>/dev/null || echo ffff)))
  make --no-print-directory simulation BUGS=all && "${test[@]}" --test seeds -- --ignored &&
    "$release/simulation" --seeds 1..201 && "$release/simulation" --seeds 1..9 --nodes real &&
    "$release/simulation" --seeds $first..$((first + 20)) && "$release/simulation" --seeds $first..$((first + 2)) --nodes real
}
step_planted_faults() {
  make --no-print-directory simulation BUGS=all && "$release/simulation" --bugs && "$release/simulation" --bugs --nodes real
}
step_package() {
  # Everything is built, and Cargo would wait for the build of the simulation.
  DPKG_DEB_COMPRESSOR_TYPE=none make --no-print-directory --assume-old={modules,build} package &&
    tests/package.sh "$target"/packages/*.deb
}
step_released() { tests/released.sh ${RELEASED:+"$RELEASED"}; }

run() { # run STEP…: keeps each step's output and time, and adds the steps that fail to the file $failed.
  local step began
  for step; do
    began=$SECONDS
    "step_$step" 2>&1 | tee "$output/$step.txt" || echo "$step" >>"$failed"
    echo "$step: $((SECONDS - began)) s" | tee -a "$times"
  done
}

# run_when_idle STEP…: for steps that only compute, and don't depend on speed. They get the time in which the others
# wait, as for elections. If they are interrupted, they count as failed.
run_when_idle() { (renice -n 19 -p $BASHPID >/dev/null; run "$@") || printf '%s\n' "$@" >>"$failed"; }

explain() { # explain STEP: prints the first errors of a step, and the end of its output.
  local file=$output/$1.txt first
  # Tests that pass may print errors too. So if a test has failed, the search begins at its report.
  first=$(grep -an -m 1 '^---- .* stdout ----$' "$file" | cut -d : -f 1)
  echo "--- from $file"
  { tail -n "+${first:-1}" "$file" | grep -aE -m 4 -A 4 '^(thread .* panicked|[Ee]rror|FAIL)'; echo …; tail -n 12 "$file"; } |
    cut -c -600
}

output=$target/test-output failed=$target/test-output/failed-steps.txt times=$target/test-output/step-times.txt
mkdir -p "$output"
truncate -s 0 "$failed" "$times"
if [ $# != 0 ]; then
  run "$@"
else
  run_when_idle simulation planted_faults >"$output/idle-1.txt" 2>&1 &
  run_when_idle searches fuzz sqlite engine >"$output/idle-2.txt" 2>&1 &
  run embedded components clusters judge faults torture package released
  wait
  cat "$output"/idle-[12].txt
fi
# CI may show only the end of the output, so the times and the causes of failures come last.
paste -sd ';' "$times" | sed 's/;/; /g'
if [ -s "$failed" ]; then
  while read -r step; do explain "$step"; done <"$failed"
  echo "FAILED: $(xargs <"$failed"). To repeat: CHOICE=$CHOICE ${RELEASED:+RELEASED=$RELEASED }tests/all.sh $(xargs <"$failed")"
  exit 1
fi
echo "passed with CHOICE=$CHOICE: ${*:-all steps}"
