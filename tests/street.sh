#!/usr/bin/env bash
# Runs the tests of pages, logins and generated clients by each way that people have to the nodes (`Way` in
# tests/e2e/src/street.rs), or by those that are given as arguments. Then prints how long people wait there.
# With MEASURE=only, runs no tests before. Expects that the programs are built.
set -euo pipefail
cd "$(dirname "$0")/.."
ways=(direct nginx path caddy compressing balancer ipv6 slow dying)
[ $# = 0 ] || ways=("$@")
measured=$(mktemp)
trap 'rm -f "$measured"' EXIT

run() { # run ARGUMENT…: runs end-to-end tests
  "${CARGO:-cargo}" test --locked --workspace --test end_to_end -- "$@"
}

failed=()
# All tests that ask for the address that people open.
tests=$(grep -lE 's\.address(_by)?\(' tests/e2e/tests/*.rs | sed -E 's|.*/(.*)\.rs|\1::|' | grep -v '^street::')
for way in "${ways[@]}"; do
  [ "${MEASURE:-}" != only ] || break
  echo "== by $way"
  STREET=$way run --include-ignored $tests || failed+=("$way")
done
[ $# = 0 ] && ways=("") # Measures all ways in the same clusters.
for way in "${ways[@]}"; do
  STREET=$way run street:: --ignored --nocapture | tee -a "$measured" || failed+=("the measurements ${way:+by }$way")
done

awk '
  { sub(/.* \.\.\. /, "") } # The harness prints the name of a test, and no line end.
  $1 == "street" { seen[$3, $2] = $4 " · " $5 " · " $6; if (!($3 in known)) { known[$3] = 1; ways[++count] = $3 } }
  END {
    columns = split("chat auction typescript python go rust", names)
    for (c = 1; c <= columns; c++) head = head " " names[c] " |"
    print "\n| way |" head; print "|---|---|---|---|---|---|---|"
    for (w = 1; w <= count; w++) {
      line = "| " ways[w] " |"
      for (c = 1; c <= columns; c++) line = line " " ((ways[w], names[c]) in seen ? seen[ways[w], names[c]] : "–") " |"
      print line
    }
  }' "$measured"
if [ ${#failed[@]} != 0 ]; then printf 'FAILED: %s\n' "${failed[@]}"; exit 1; fi
