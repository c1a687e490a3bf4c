#!/usr/bin/env bash
# Prints one share of the lines of its input: every SHARES-th line, at an offset given by CHOICE. SHARES consecutive
# values of CHOICE select each line. A list with fewer lines than SHARES yields one line, so no share is empty.
# Without SHARES, prints all lines. Fails if the input is empty, as a check would then pass without running anything.
exec awk -v shares="${SHARES:-1}" -v choice="${CHOICE:-0}" '
  { lines[NR] = $0 }
  END {
    if (NR == 0) { print "share.sh: the list is empty" >"/dev/stderr"; exit 1 }
    if (shares > NR) shares = NR
    for (line = 1 + choice % shares; line <= NR; line += shares) print lines[line]
  }'
