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

step_embedded() { # The committed chat modules are what the sources give. `make carried` updates them.
  cmp {"$target/modules",replicator/tools/dev/generated}/chat.wasm &&
    cmp {"$target/modules",replicator/tools/dev/generated}/chat-v1.wasm
}
step_prebuilt() { # The committed SQLite and engine are what the sources give. `make sqlite engine` updates them.
  local out=$target/prebuilt
  statemachine/service/sqlite/build.sh "$out/sqlite" && cmp {"$out/sqlite",statemachine/service/generated}/libsqlite3.a &&
    statemachine/typescript/build.sh "$out/engine" && diff -rq "$out/engine" statemachine/typescript/generated
}
step_components() { # Unit tests that need root, a recent kernel or a C compiler.
  "${test[@]}" --exclude replicator-tests --tests -- --ignored --skip ::child_
}
step_clusters() { # End-to-end tests that need browsers, proxies or other languages, or take long.
  # Compiled in advance, SQLite and the engine don't use up the patience of tests that run beside others.
  for module in "$target"/modules/{shop-tables,bank}.wasm statemachine/typescript/tests/app.ts; do
    CACHE_DIRECTORY=$PWD/target/tmp/cache "$release/replicator" module check --requests 10 "$module" >/dev/null
  done
  local names
  names=$(tests/ignored.sh end_to_end -v '(cuts|power|disks|transfer|street)::') || return
  xargs env RUST_TEST_THREADS=$((2 * $(nproc))) "${test[@]}" --test end_to_end -- --ignored --exact <<<"$names"
}
step_faults() { STRICT=1 CUT_EVERY=5 SEED=$((CHOICE + 1)) tests/faults.sh cuts power disks transfers; }
step_torture() {
  local modes=(majority chain)
  "$release/replicator" torture --seed "$CHOICE" --rounds 10 --mode "${modes[CHOICE % 2]}" --swap --limits &&
    "$release/replicator" torture --seed "$CHOICE" --rounds 10 --mode "${modes[1 - CHOICE % 2]}" --wipe --full-disk &&
    "$release/replicator" torture --seed "$CHOICE" --rounds 5 --mode "${modes[CHOICE % 2]}" --tables --swap
}
step_fuzz() { FUZZ_TARGET=loader FUZZ_CASES=300 "${test[@]}" --test fuzz; }
step_simulation() { # In the single seed, a primary resumes replicating entries that it has purged.
  local seeds=1..201
  [ -z "${HALF:-}" ] || seeds=$((1 + CHOICE % 2 * 100))..$((101 + CHOICE % 2 * 100))
  "$release/simulation" --seed 312195236 && "$release/simulation" --seeds "$seeds" && "$release/simulation" --seeds 1..9 --nodes real
}
step_planted_faults() { "$release/simulation" --bugs && "$release/simulation" --bugs --nodes real; }
step_package() {
  DPKG_DEB_COMPRESSOR_TYPE=none replicator/package/build.sh "$target" "$target/packages" && tests/package.sh "$target"/packages/*.deb
}
step_released() { tests/released.sh "$RELEASED"; }

run() { # run STEP…: keeps each step's output and time, and adds the steps that fail to the file $failed.
  local step began
  for step; do
    began=$SECONDS
    "step_$step" 2>&1 | tee "$output/$step.txt" || echo "$step" >>"$failed"
    echo "$step: $((SECONDS - began)) s" | tee -a "$times"
  done
}

explain() { # explain STEP: prints the first errors of a step, and the end of its output.
  echo "--- from $output/$1.txt"
  { grep -aE -m 4 -A 4 '^(thread .* panicked|[Ee]rror|FAIL)' "$output/$1.txt"; echo …; tail -n 12 "$output/$1.txt"; } | cut -c -600
}

output=$target/test-output failed=$target/test-output/failed-steps.txt times=$target/test-output/step-times.txt
mkdir -p "$output"
truncate -s 0 "$failed" "$times"
if [ $# != 0 ]; then
  run "$@"
else
  waiting=(faults torture package)
  if [ -n "${RELEASED:-}" ]; then waiting+=(released); else echo "not run: the comparison with releases; RELEASED=FOLDER names them"; fi
  run embedded components fuzz clusters
  # These steps only compute, and use no real clock. They get the time in which the others wait, as for elections.
  (renice -n 19 -p $BASHPID >/dev/null; run simulation planted_faults prebuilt) >"$output/computing.txt" 2>&1 &
  run "${waiting[@]}"
  wait $! || printf '%s\n' simulation planted_faults prebuilt >>"$failed"
  cat "$output/computing.txt"
fi
# CI may show only the end of the output, so the times and the causes of failures come last.
paste -sd ';' "$times" | sed 's/;/; /g'
if [ -s "$failed" ]; then
  while read -r step; do explain "$step"; done <"$failed"
  echo "FAILED: $(xargs <"$failed"). To repeat: CHOICE=$CHOICE ${HALF:+HALF=1 }${RELEASED:+RELEASED=$RELEASED }tests/all.sh $(xargs <"$failed")"
  exit 1
fi
echo "passed with CHOICE=$CHOICE${HALF:+ HALF=1}: ${*:-all steps}"
