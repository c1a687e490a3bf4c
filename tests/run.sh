#!/usr/bin/env bash
# Runs the tests of `make test`, which must be built. The last lines name the tests that have failed, and count those
# that were left out by the command in their `#[ignore = "WHY: COMMAND"]`.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
target=${CARGO_TARGET_DIR:-target}
output=$target/test-output
mkdir -p "$output"
test=("${CARGO:-cargo}" test --locked --workspace --no-fail-fast)

# The other tests use the time in which the end-to-end tests wait, for example for elections.
failed=0
"${test[@]}" --exclude replicator-tests >"$output/other.txt" 2>&1 &
others=$!
tests/precompile.sh "$target"/modules/{chat,chat-v1,hall,shop,tally}.wasm statemachine/typescript/tests/app.ts \
  statemachine/chat/tests/stored/schema-{1,4}.wasm || failed=1
"${test[@]}" --test end_to_end | tee "$output/end-to-end.txt" || failed=1
wait "$others" || { failed=1; grep -avE '^(test .* \.\.\. (ok|ignored.*)|test result: ok.*|running [0-9]+ tests?|)$' "$output/other.txt"; }

echo "The tests took $SECONDS s. Their output is in $output."
awk -v broken=$failed '
  /^test result: / { passed += $4; failed += $6 }
  /^test .* \.\.\. FAILED$/ { names = names "FAILED: " $2 "\n" }
  /^test .* \.\.\. ignored, .*: / { sub(/.*: /, ""); left[$0]++ }
  END {
    for (command in left) print "Not run: " left[command] " tests of `" command "`" | "sort -k 3nr"
    close("sort -k 3nr")
    printf "%s%d passed, %d failed%s\n", names, passed, failed, broken && !failed ? ", but a test program has FAILED" : ""
  }' "$output/end-to-end.txt" "$output/other.txt"
exit "$failed"
