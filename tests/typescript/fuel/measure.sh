#!/usr/bin/env bash
# Prints the fuel of each job of app.ts. Needs `replicator` in PATH, and the packages of tests/install.sh.
set -euo pipefail
tests=$(cd "$(dirname "$0")/../.." && pwd)
scratch=$(mktemp -d)
cp -r "$tests/typescript"/{fuel,judge} "$scratch"
ln -s "$tests/tools/node_modules" "$scratch"
cd "$scratch/fuel"

replicator dev >"$scratch/dev.log" &
dev=$!
trap 'kill $dev || true; wait; rm -r "$scratch"' EXIT
until grep -q 'export REPLICATOR_ENDPOINTS' "$scratch/dev.log"; do
  kill -0 $dev
  sleep 1
done
eval "$(grep -o 'export REPLICATOR_.*' "$scratch/dev.log")"

# A job that fails is listed with its error.
for job in $(replicator call jobs | grep -oE '\w+'); do replicator call run --job "$job" >/dev/null || true; done
replicator log requests
