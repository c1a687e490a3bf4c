#!/bin/sh
# Passes on the names of tests. With HALF set, passes on every second one, and names the others on standard error. CHOICE
# decides which half runs. The names are sorted, so each file with several tests has some in both halves.
[ -n "${HALF:-}" ] || exec cat
exec awk -v choice="${CHOICE:-0}" '(NR + choice) % 2 { print; next } { print "not run with HALF: " $0 >"/dev/stderr" }'
