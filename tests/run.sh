#!/usr/bin/env bash
# Runs the tests of `make test`, which must be built. The last line says how many have passed, and which ones were left
# out, why, and which command runs them: all that comes from the text of their `#[ignore = "WHY: COMMAND"]`.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
output=${CARGO_TARGET_DIR:-target}/test-output
mkdir -p "$output"
test=("${CARGO:-cargo}" test --locked --workspace --no-fail-fast)
# More tests than cores run in parallel, because end-to-end tests mostly wait, for example for elections.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(getconf _NPROCESSORS_ONLN)))}

failed=0
"${test[@]}" --exclude replicator-tests --config 'target."cfg(unix)".runner="tests/priority.sh"' >"$output/other.txt" 2>&1 &
others=$!
"${test[@]}" --test end_to_end | tee "$output/end-to-end.txt" || failed=1
wait "$others" || failed=1
cat "$output/other.txt"

cat "$output/end-to-end.txt" "$output/other.txt" | sort | awk -v broken=$failed '
  /^test result: / { passed += $4; failed += $6 }
  /^test .* \.\.\. FAILED$/ { print }
  /^test .* \.\.\. ignored, .*: / {
    sub(/.* \.\.\. ignored, /, ""); split($0, part, ": "); left++
    if (!(part[2] in reasons)) commands[++count] = part[2]
    if (!tests[part[2], part[1]]++) reason[part[2], ++reasons[part[2]]] = part[1]
  }
  END {
    line = passed " passed, " failed " failed" (broken && !failed ? ", but a test program has failed" : "") "; " left " not run."
    for (c = 1; c <= count; c++) {
      line = line " By `" commands[c] "`:"
      for (r = 1; r <= reasons[commands[c]]; r++) {
        why = reason[commands[c], r]
        line = line " " why " (" tests[commands[c], why] ")" (r < reasons[commands[c]] ? "," : ".")
      }
    }
    print line
  }'
exit "$failed"
