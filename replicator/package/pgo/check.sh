#!/usr/bin/env bash
# Fails if the profile of record.sh no longer fits a built `replicator`: check.sh PROGRAM.
#
# The profile knows functions by their symbols, which contain a hash of the compiler, and of the versions and features of
# all crates below. So after such a change, no symbol of the crate `server` is in both files.
set -euo pipefail
export LC_ALL=C
symbols() { grep -aoE '_ZN17replicator_server[[:alnum:]_]+17h[0-9a-f]{16}E' "$1" | sort -u; }
[ -n "$(comm -12 <(symbols "$1") <(symbols "$(dirname "$0")/generated/nodes.profdata"))" ]
