#!/usr/bin/env bash
# Records a release with the programs and modules that `make` has built from its commit: record.sh COMMIT [KIND…].
# The kinds are interface, majority and chain, which are the default, and tables. README.md describes them.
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
[[ $commit =~ ^[0-9a-f]{7,8}$ ]] || fail "name the commit by the first eight digits of its hash"
# Early releases don't name their commit.
version=$("$replicator" --version)
[[ $version = *"-$commit"* || $version = *" 0.1.0" ]] || fail "$replicator is another build: $version"
level=$(source_level "$commit")
archive=tests/released/stored/$commit-$kind.tar.xz
[ ! -e "$archive" ] || fail "$archive exists already"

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
    [ "$level" -lt 6 ] || printf '[images]\nhistory = "1d"\n' | tee -a "$dir"/n?.toml >/dev/null
    create "$replicator" "$target/modules/counter.wasm"
    for n in {1..200}; do echo "add counter$((n % 37)) $n"; done | "$replicator" call --stdin >/dev/null ;;
  tables)
    cp -r tests/released/notes "$dir"
    (cd "$dir/notes" && "$replicator" module build >/dev/null)
    configure majority
    create "$replicator" "$dir"/notes/target/*.wasm
    for _ in {1..20}; do add >/dev/null; done ;;
  *) fail "there is no such kind" ;;
esac
[ "$level" = 1 ] || eventually has_level "$level" || fail "the cluster doesn't reach feature level $level"

record_session() { # record_session NAME: keeps a session file as it was before its last request, and the answer
  add --session "$dir/$1.used" >/dev/null
  cp "$dir/$1.used" "$dir/$1.session"
  add --session "$dir/$1.used" >"$dir/$1.answer"
}

record_session image
state >"$dir/saved.state"
"$replicator" status --verify >/dev/null
for node in "${nodes[@]}"; do [[ $node = w* ]] || "$replicator" snapshot take "$node" >/dev/null; done
"$replicator" snapshot save --newest --node n1 "$dir/saved.snapshot" >/dev/null

# After the image, the log gets an entry of each version: 3, 4, 5 and 2.
[ "$level" -lt 2 ] || "$replicator" limits --sessions 70000 >/dev/null
[ "$level" -lt 3 ] || "$replicator" logout openid:https://id.example#7 >/dev/null
if [[ $level -ge 5 && $kind = chain ]]; then # Only in one kind, as an erasure drops the image's stored answers.
  "$replicator" erase >/dev/null
  rm "$dir/image.session"
fi
record_session log
state >"$dir/nodes.state"
"$replicator" status --verify >/dev/null
stop KILL "${nodes[@]}"
# An erasure is followed by an image. Without that, as after an earlier crash, nodes must read the erasure's entry.
find "$dir/nodes" -path '*/snapshots/*' -newer "$dir/saved.snapshot" -delete

# `spare` is only filler, which can't be compressed.
(cd "$dir" && tar -c --sort=name --owner=0 --group=0 --numeric-owner --exclude=spare \
  nodes saved.snapshot -- *.state *.session *.answer) >"$dir/all.tar"
! grep -qF -e "$dir" -e "$PWD/" -e "$HOME/" "$dir/all.tar" || fail "the files contain paths of this machine"
xz -9e <"$dir/all.tar" >"$dir/${archive##*/}"
tests/released/open.sh "$dir/${archive##*/}"
mv "$dir/${archive##*/}" "$archive"
