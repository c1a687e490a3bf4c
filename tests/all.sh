#!/usr/bin/env bash
# Runs the checks that `make test` leaves out: all.sh [--long | --release | STEP…]. Without an argument it runs all steps.
# Needs root, the tools of tests/install.sh, and what `make test-share`, `test-release` or `test-all` builds first.
# A step that lacks something fails. No step is tried twice.
#
# PROGRAMS is the profile of the programs under test. With SHARES, each step runs only the share of its list that
# CHOICE selects (tests/share.sh).
set -uo pipefail
cd "$(dirname "$0")/.." || exit
export PROGRAMS=${PROGRAMS:-release} SHARES=${SHARES:-1} CHOICE=${CHOICE:-0}
target=${CARGO_TARGET_DIR:-target}
programs=$target/$PROGRAMS
PATH=$(realpath -m "$target")/tools/bin:$PATH
# With --package instead of --workspace, dependencies would be compiled again with other features.
test=("${CARGO:-cargo}" test --locked --workspace --no-fail-fast)

ignored_tests() { # ignored_tests TARGETS… -- [FILTER…]: prints the names of ignored tests.
  "${test[@]}" --quiet "$@" --ignored --list --format terse | sed -n 's/: test$//p'
}
run_tests() { xargs -r "${test[@]}" "$@" -- --ignored --exact; } # run_tests TARGETS… <NAMES
# Prints the names of the end-to-end tests whose `#[ignore]` names `make test-release`.
speed_tests() { grep -rh -A 1 ': make test-release"]$' tests/e2e/tests | sed -n 's/^ *fn \(\w*\).*/\1/p'; }

# The committed chat modules are what the sources give. `make embed-chat` updates them. `make test-all` has built the
# modules anew, and `make test-share` has done so unless they match their recorded hash.
step_chat() {
  cmp {"$target/modules",replicator/tools/dev/generated}/chat.wasm &&
    cmp {"$target/modules",replicator/tools/dev/generated}/chat-v1.wasm
}
# is_trusted BINARY: true if only a share runs, and the committed binary matches the hash that its committer recorded.
is_trusted() { [ "$SHARES" != 1 ] && tests/prebuilt.sh check "$1"; }
step_sqlite() { # The committed SQLite is what the sources give. `make sqlite` updates it.
  local out=$target/prebuilt/sqlite
  is_trusted sqlite || { statemachine/service/sqlite/build.sh "$out" && cmp {"$out",statemachine/service/generated}/libsqlite3.a; }
}
step_engine() { # The committed engine for TypeScript is what the sources give. `make engine` updates it.
  local out=$target/prebuilt/engine
  is_trusted engine || { statemachine/typescript/build.sh "$out" && diff -rq "$out" statemachine/typescript/generated; }
}

searches=(--test model --test machine --test chat)
step_searches() { ignored_tests "${searches[@]}" -- | tests/share.sh | run_tests "${searches[@]}"; } # Tests that compute for long.
step_components() { # All other ignored tests without a cluster. They need root, or a recent kernel.
  ignored_tests "${searches[@]}" --test seeds -- | sed 's/^/--skip /' |
    xargs "${test[@]}" --exclude replicator-tests --tests -- --ignored --skip ::child_
}
step_clusters() { # Further end-to-end tests, and those that need browsers, proxies or other languages.
  local others
  mapfile -t others < <(printf '%s::\n' cuts power disks transfer street; speed_tests)
  tests/precompile.sh "$target"/modules/{chat,chat-v1,auction,hall,mailer,shop,tally,shop-tables,bank}.wasm \
    statemachine/typescript/tests/app.ts || return
  ignored_tests --test end_to_end -- "${others[@]/#/--skip=}" | tests/share.sh |
    RUST_TEST_THREADS=$((2 * $(nproc))) run_tests --test end_to_end
}
step_speed() { # End-to-end tests that need optimised programs and idle cores, so they run one at a time.
  speed_tests | SHARES=1 tests/share.sh | xargs -r "${test[@]}" --test end_to_end -- --ignored --test-threads 1
}
step_judge() { # TypeScript gives the same results in a module as with tsc and Node.js. Shares the cache of the clusters.
  basename -a tests/typescript/judge/{programs,generators}/* | tests/share.sh |
    CACHE_DIRECTORY=${CACHE_DIRECTORY:-$PWD/target/tmp/cache} REPLICATOR=$(realpath "$programs/replicator") \
      xargs -r node tests/typescript/judge/judge.mjs
}
step_faults() { # A share cuts transfers at fewer offsets, and each share at other offsets.
  STRICT=1 CUT_EVERY=$((5 * SHARES + CHOICE % SHARES)) SEED=$((CHOICE + 1)) tests/faults.sh cuts power disks transfers
}
step_torture() {
  printf '%s\n' "--mode "{majority,chain}" --rounds "{"10 --wipe --full-disk","10 --swap --limits","5 --tables --swap"} |
    tests/share.sh | xargs -r -L 1 "$programs/laboratory" torture --seed "$CHOICE"
}
step_one_torture() { SHARES=1000 step_torture; } # With more shares than runs, a share is a single run.
step_fuzz() { seq 5 | tests/share.sh | xargs -r -I {} env FUZZ_TARGET=loader FUZZ_SEED={} FUZZ_CASES=60 "${test[@]}" --test fuzz; }

simulate() { # simulate COUNT [FLAG…]: runs a share of the seeds from 1 to COUNT.
  local share=$((CHOICE % SHARES))
  "$programs/simulation" --seeds $((1 + $1 * share / SHARES))..$((1 + $1 * (share + 1) / SHARES)) "${@:2}"
}
step_simulation() {
  ignored_tests --test seeds -- | tests/share.sh | run_tests --test seeds && simulate 200 && simulate 8 --nodes real
}
step_new_seeds() { # Seeds that have never run. They may find an old bug, so CI leaves them out.
  local first=$((0x$(git rev-parse --short=8 HEAD 2>/dev/null || echo ffff)))
  "$programs/simulation" --seeds $first..$((first + 20)) && "$programs/simulation" --seeds $first..$((first + 2)) --nodes real
}
find_bugs() { # find_bugs [FLAG…]. Only the debug build has planted bugs.
  "$target/debug/simulation" "$@" --list-bugs | tests/share.sh | xargs -r "$target/debug/simulation" "$@" --bugs
}
step_planted_bugs() { find_bugs && find_bugs --nodes real; }

step_package() {
  DPKG_DEB_COMPRESSOR_TYPE=none make --no-print-directory --assume-old={modules,build} package &&
    tests/package.sh "$target"/packages/*.deb
}
step_interface() { tests/released/interface.sh; }
step_stored() {
  { printf 'tests/released/open.sh %s\n' tests/released/stored/*.tar.xz; echo tests/released/signals.sh; } | tests/share.sh |
    xargs -r -L 1 env
}
step_released() { tests/released.sh ${RELEASED:+"$RELEASED"}; } # Includes the steps `interface` and `stored`.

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

run_long() { # run_long [STEP…]: runs the long suites, and then these steps.
  run_when_idle simulation planted_bugs >"$output/idle-1.txt" 2>&1 &
  run_when_idle searches fuzz chat sqlite engine >"$output/idle-2.txt" 2>&1 &
  run components clusters judge faults torture "$@"
  wait
  cat "$output"/idle-[12].txt
}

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
# Nothing runs beside `speed` and `released`: old releases time out their TLS handshakes if cores are short.
case ${1:-} in
  --long) run_long interface stored ;;
  --release) run speed one_torture package released ;;
  "") run_long new_seeds && run speed package released ;;
  *) run "$@" ;;
esac
# CI may show only the end of the output, so the times and the causes of failures come last.
paste -sd ';' "$times" | sed 's/;/; /g'
settings="PROGRAMS=$PROGRAMS SHARES=$SHARES CHOICE=$CHOICE"
if [ -s "$failed" ]; then
  while read -r step; do explain "$step"; done <"$failed"
  echo "FAILED: $(xargs <"$failed"). To repeat: $settings ${RELEASED:+RELEASED=$RELEASED }tests/all.sh $(xargs <"$failed")"
  exit 1
fi
echo "passed with $settings: ${*:-all steps}"
