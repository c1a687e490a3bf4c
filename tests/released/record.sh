#!/usr/bin/env bash
# Records a release with the programs and modules that `make` has built from its commit: record.sh COMMIT [KIND…].
# The kinds are interface, majority and chain, which are the default, and tables and workflows. See README.md.
set -euo pipefail
cd "$(dirname "$0")/../.."
commit=${1:?usage: record.sh COMMIT [KIND…]}
[ $# != 1 ] || set -- "$commit" interface majority chain
if [ $# != 2 ]; then
  for kind in "${@:2}"; do tests/released/record.sh "$commit" "$kind"; done
  exit
fi
kind=$2
. tests/released/cluster.sh "recording $commit-$kind"
. tests/released/applications.sh
. tests/released/backup.sh
[[ $commit =~ ^[0-9a-f]{7,8}$ ]] || fail "name the commit by the first eight digits of its hash"
version=$("$replicator" --version)
[[ $version = *"-$commit"* ]] || fail "$replicator is another build: $version"
level=$(source_level "$commit")
archive=tests/released/stored/$commit-$kind.tar.xz
[ ! -e "$archive" ] || fail "$archive exists already"

restore_with_held_fetches() { # Replaces the cluster by a restored one. Only a new lineage holds fetches.
  eventually has_level "$level" || fail "the cluster doesn't reach feature level $level"
  "$replicator" snapshot save "$dir/first.snapshot" >/dev/null
  stop KILL "${nodes[@]}"
  rm -r "$dir/nodes"
  "$replicator" snapshot restore "$dir/first.snapshot" --config "$dir/n1.toml" >/dev/null
  start "$replicator" "${nodes[@]}"
  wait_until_ready "${nodes[@]}"
  eventually has_no_learner || fail "the other nodes don't join the restored one"
}
has_no_learner() { [ "$("$replicator" member list | grep -cw replica)" = ${#nodes[@]} ]; }

files=(nodes saved.snapshot)
case $kind in
  interface)
    last=tests/released/last
    rm -rf $last
    mkdir $last
    echo "$commit" >$last/commit
    for program in replicator chat; do tests/released/flags.sh "$target/release/$program" >$last/$program.flags; done
    git archive "$commit" 'proto/*.proto' | tar -x -C $last
    exit ;;
  majority | chain)
    configure "$kind"
    # Otherwise nodes delete the log and the image before an erasure.
    printf '[images]\nhistory = "1d"\n' | tee -a "$dir"/n?.toml >/dev/null
    create "$replicator" "$target/modules/counter.wasm"
    [ "$kind" = chain ] || restore_with_held_fetches
    for n in {1..200}; do echo "add counter$((n % 37)) $n"; done | "$replicator" call --stdin >/dev/null ;;
  tables | workflows)
    cp -R tests/released/notes "$dir"
    (cd "$dir/notes" && "$replicator" module build >/dev/null)
    configure majority
    create "$replicator" "$dir"/notes/target/*.wasm
    for _ in {1..20}; do add >/dev/null; done ;;
  *) fail "there is no such kind" ;;
esac
eventually has_level "$level" || fail "the cluster doesn't reach feature level $level"

record_session() { # record_session NAME: keeps a session file as it was before its last request, and the answer
  add --session "$dir/$1.used" >/dev/null
  cp "$dir/$1.used" "$dir/$1.session"
  add --session "$dir/$1.used" >"$dir/$1.answer"
}

if [ "$kind" = workflows ]; then
  openssl rand -hex 32 >"$REPLICATOR_BACKUP_KEY_FILE"
  mkdir "$dir/store"
  # Nodes and labels keep the store's name, which by default is its path on this machine.
  "$replicator" backup follow "$dir/store" --name notes &>"$dir/backup.log" &
  pid["backup"]=$!
  eventually has_notes 20 "$dir/store" 2>/dev/null || fail "the backup doesn't begin: $(tail -n 3 "$dir/backup.log")"
  start_reviews 1 2
fi
record_session image
state >"$dir/saved.state"
"$replicator" status --verify >/dev/null
for node in "${nodes[@]}"; do [[ $node = w* ]] || "$replicator" snapshot take "$node" >/dev/null; done
"$replicator" snapshot save --newest --node n1 "$dir/saved.snapshot" >/dev/null

# After the image, the log gets an entry of each version: 3, 4, 5, 6 and 2.
"$replicator" limits --sessions 70000 >/dev/null
"$replicator" logout openid:https://id.example#7 >/dev/null
if [ "$kind" = chain ]; then # Only in one kind, as an erasure drops the image's stored answers.
  "$replicator" erase >/dev/null
  rm "$dir/image.session"
fi
[ "$kind" != majority ] || "$replicator" fetches --release >/dev/null
[ "$kind" != workflows ] || start_reviews 3 4
record_session log
if [ "$kind" = workflows ]; then
  eventually has_notes "$(<"$dir/log.answer")" "$dir/store" || fail "the backup lags: $(tail -n 3 "$dir/backup.log")"
  stop TERM backup
  toggle_encryption
  files+=(store backup.key notes/app.ts notes/migrations)
fi
state >"$dir/nodes.state"
"$replicator" status --verify >/dev/null
stop KILL "${nodes[@]}"
# An erasure is followed by an image. Without that, as after an earlier crash, nodes must read the erasure's entry.
find "$dir/nodes" -path '*/snapshots/*' -newer "$dir/saved.snapshot" -delete

# `spare` is only filler, which can't be compressed.
(cd "$dir" && tar -c --sort=name --owner=0 --group=0 --numeric-owner --exclude=spare \
  "${files[@]}" -- *.state *.session *.answer) >"$dir/all.tar"
! grep -qF -e "$dir" -e "$PWD/" -e "$HOME/" "$dir/all.tar" || fail "the files contain paths of this machine"
xz -9e <"$dir/all.tar" >"$dir/${archive##*/}"
tests/released/open.sh "$dir/${archive##*/}"
mv "$dir/${archive##*/}" "$archive"
