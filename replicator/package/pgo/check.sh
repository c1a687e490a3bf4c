#!/usr/bin/env bash
# Warns if a `replicator` in Cargo's target folder wasn't optimised by the profile of record.sh: check.sh PROGRAM.
set -euo pipefail
export LC_ALL=C
program=$1 generated=$(dirname "$0")/generated

warn() { echo "warning: these nodes lack profile-guided optimisation, and so are slower: $1" >&2; }
symbols() { grep -aoE '_R[[:alnum:]_]+17replicator_server[[:alnum:]_]+' "$1" | sort -u; }

# The profile knows functions by their symbols, which contain a hash of the compiler, and of the versions and features of
# all crates below. So after such a change, no symbol of the crate `server` is in both files.
if [ -z "$(comm -12 <(symbols "$program") <(symbols "$generated/nodes.profdata"))" ]; then
  warn "the profile is for another compiler, processor or version of a crate. make pgo-profile replaces it"
elif ! grep -qF nodes.profdata "$program.d"; then # Cargo's list of the files that the compiler has read.
  warn "the compiler didn't get the profile. Build without RUSTFLAGS, and without a target's rustflags in Cargo's configuration"
fi
