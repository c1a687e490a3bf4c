#!/usr/bin/env bash
# Compiles large modules into the cache of the tests: precompile.sh MODULE…. Otherwise the first test that needs a module
# would race its time limits, and each of its nodes would compile the module.
set -euo pipefail
cd "$(dirname "$0")/.."
# The same folder as in .cargo/config.toml.
export CACHE_DIRECTORY=${CACHE_DIRECTORY:-$PWD/target/tmp/cache}
for module; do
  printed=$("${CARGO_TARGET_DIR:-target}/${PROGRAMS:-debug}/replicator" module check --requests 1 "$module" 2>&1) ||
    { echo "FAILED: $module: $printed"; exit 1; }
done
echo "compiling $# modules: $SECONDS s"
