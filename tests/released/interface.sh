#!/usr/bin/env bash
# Checks that this build has all commands, flags and protos of the last release, except those in breaks.txt.
set -euo pipefail
cd "$(dirname "$0")/../.."
export LC_ALL=C
here=tests/released
gone=$(for program in chat replicator; do
  $here/flags.sh "${CARGO_TARGET_DIR:-target}/${PROGRAMS:-release}/$program" | comm -23 $here/last/$program.flags - |
    sed "s/^/$program /"
done)
# The flags of a command that is gone aren't listed.
gone=$(awk 'NF && !(command && index($0, command " ") == 1) { print; command = /--/ ? "" : $0 }' <<<"$gone")
buf=tests/tools/node_modules/.bin/buf
[ -x $buf ] || npm ci --silent --prefix tests/tools
# buf exits with 100 if it finds a break. Positions are cut, as each edit of a proto moves them.
protos=$($buf breaking proto --against $here/last/proto) || [ $? = 100 ]
gone+=$'\n'$(sed -E 's/:[0-9]+:[0-9]+:/: /' <<<"$protos")

diff --unchanged-line-format= --old-line-format="FAIL: gone, but not in breaks.txt: %L" \
  --new-line-format="FAIL: in breaks.txt, but not gone: %L" <(sort <<<"$gone" | grep .) <(grep '^[^#]' $here/breaks.txt | sort)
