#!/usr/bin/env bash
# Lists the ignored tests of a test program whose names grep selects.
#
# Usage: ignored.sh PROGRAM GREP-ARGUMENT…
# With HALF set, lists every second one, and names the others on standard error. CHOICE decides which half is listed. The
# names are sorted, so each file with several tests has some in both halves.
set -euo pipefail
# With --package instead of --workspace, dependencies would be compiled again with other features.
"${CARGO:-cargo}" test --locked --workspace --test "$1" -- --ignored --list | sed -n 's/: test$//p' |
  { grep -E "${@:2}" || [ $? = 1 ]; } |
  awk -v half="${HALF:-}" -v choice="${CHOICE:-0}" '
    half == "" || (NR + choice) % 2 { print; next }
    { print "not run with HALF: " $0 >"/dev/stderr" }'
