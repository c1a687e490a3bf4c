#!/usr/bin/env bash
# Swaps a service with accounts from the last release's build to this one's, back, and forth again: accounts.sh [FOLDER].
# FOLDER is as for upgrade.sh. Before each swap, ACCOUNTS people sign up. After it, all must still be logged in, and be
# able to log in again.
set -euo pipefail
folder=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
commit=$(<tests/released/last/commit)
. tests/released/cluster.sh "accounts of $commit"
find_old_program "$folder"

export XDG_STATE_HOME=$dir/state
cp -R tests/released/club "$dir/app"
"$old" module build "$dir/app" --out "$dir/old.wasm" >/dev/null
"$replicator" module build "$dir/app" --out "$dir/new.wasm" >/dev/null
configure majority n1
create "$replicator" "$dir/old.wasm"

count=0
for version in new old new; do
  # Only the first batch is large, so that the figures of all three swaps are comparable.
  added=$((count == 0 ? ${ACCOUNTS:-100} : 10))
  members sign-up $count $((count + added))
  count=$((count + added))
  swap=$("$replicator" module activate -o json "$dir/$version.wasm" </dev/null 2>&1) || fail "$swap"
  [[ $swap =~ \"losses\":\ *\[\] ]] || fail "the swap lists losses: $swap"
  [[ $swap =~ \"paused_us\":\ *([0-9]+) ]] || fail "the swap has no pause: $swap"
  echo "$title: $count accounts, a pause of $((BASH_REMATCH[1] / 1000)) ms for the $version module"
  members are-logged-in 0 $count
done
rows=$("$replicator" sql --format jsonl 'select count(*) as n from rsm_accounts join rsm_logins using (user)')
[ "$rows" = "{\"n\":$count}" ] || fail "the tables have $rows logins of accounts, and not $count"
