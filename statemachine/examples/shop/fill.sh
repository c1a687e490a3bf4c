#!/usr/bin/env bash
# Adds invented orders to the shop that runs at $REPLICATOR_ENDPOINTS, and prints how many it then has: fill.sh 1000000
set -euo pipefail
[[ ${1:-} =~ ^[1-9][0-9]*$ ]] || { echo "usage: $0 ORDERS" >&2; exit 2; }
# A request of this size also fits the fuel of clusters that began before release 0.5.
batch=2000
for ((left = $1; left > 0; left -= batch)); do
  echo "{\"fill\": {\"count\": $((left < batch ? left : batch))}}"
done | replicator call --stdin --window 4 --deadline 60 >/dev/null
replicator query count
