#!/usr/bin/env bash
# The part of open.sh for archives of the kind `accounts`: open_accounts.sh ARCHIVE. Such an archive has saved snapshots
# of club/. Beside NAME.snapshot, each line of NAME.members has the arguments of a check of members.mjs.
set -euo pipefail
archive=$(realpath "$1")
cd "$(dirname "$0")/../.."
. tests/released/cluster.sh "$(basename "$archive" .tar.xz)"
tar -xf "$archive" --no-same-owner -C "$dir"
export XDG_STATE_HOME=$dir/state
cp -R tests/released/club "$dir"
"$replicator" module build "$dir/club" --out "$dir/new.wasm" >/dev/null

for snapshot in "$dir"/*.snapshot; do
  name=$(basename "$snapshot" .snapshot)
  # The checks log members in, so each module gets a restore of its own.
  for module in stored new; do
    rm -rf "$dir/nodes"
    configure majority n1
    "$replicator" snapshot restore "$snapshot" --config "$dir/n1.toml" -o json &>"$dir/restore.log" </dev/null ||
      fail "$name is refused: $(<"$dir/restore.log")"
    start "$replicator" n1
    wait_until_ready n1
    # The restore must find and end exactly the stored logins. Their members then log in again, under the stored module.
    logins=0
    while read -r action first end; do
      [ "$action" = are-logged-in ] || continue
      members are-logged-out "$first" "$end"
      logins=$((logins + end - first))
    done <"$dir/$name.members"
    grep -qE "\"ended_logins\": *$logins\b" "$dir/restore.log" || fail "$name has $logins logins: $(<"$dir/restore.log")"
    if [ $module = new ]; then
      swap=$("$replicator" module activate -o json "$dir/new.wasm" </dev/null 2>&1) || fail "$name: $swap"
      [[ $swap =~ \"losses\":\ *\[\] ]] || fail "$name: the swap lists losses: $swap"
    fi
    while read -ra check; do members "${check[@]}"; done <"$dir/$name.members"
    stop KILL n1
  done
  echo "$title: $name has all accounts and logins, under the stored module and under a new build"
done
