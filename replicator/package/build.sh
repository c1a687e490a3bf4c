#!/usr/bin/env bash
# Packs the built programs and modules into a tar file and a Debian package, for `make package`: build.sh TARGET
# PACKAGES. Replaces the packages of earlier builds.
set -euo pipefail
built=$1 packages=$2
here=$(dirname "$0")
version=$("$built/release/replicator" --version | cut -d' ' -f2)
machine=$(dpkg --print-architecture 2>/dev/null || uname -m)
name=replicator-$version-$(uname -m)
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
tree=$root/$name

install -Dm755 -t "$tree/bin" "$built"/release/{replicator,chat}
# The chat and the examples, but not the modules of tests.
install -Dm644 -t "$tree/share/replicator/modules" "$built"/modules/{chat,chat-v1,echo,counter,tally,hall,auction,shop,shop-tables}.wasm
install -Dm644 -t "$tree/share/doc/replicator" "$here"/../../{README.md,ARCHITECTURE.md,CONTRIBUTING.md,SECURITY.md,LICENSE-MIT,LICENSE-APACHE}
# Debian expects this name, and small systems install no other file of this folder.
install -Dm644 "$here/licenses/generated/all.txt" "$tree/share/doc/replicator/copyright"
# Error messages name pages of the manual.
cp -r --no-preserve=mode "$here/../../docs" "$tree/share/doc/replicator/"
if hash python3 mdbook mdbook-mermaid 2>/dev/null; then
  python3 -B "$here/manual/build.py" "$tree/share/doc/replicator/html" >/dev/null
else
  echo "skipped: the manual's site needs python3, mdbook and mdbook-mermaid, so the packages have only its Markdown"
fi
"$tree/bin/replicator" manual "$tree/share/man/man1"
gzip -n9 "$tree"/share/man/man1/*
for shell in bash/completions:bash:replicator zsh/site-functions:zsh:_replicator fish/vendor_completions.d:fish:replicator.fish; do
  IFS=: read -r folder kind file <<<"$shell"
  [ "$kind" = bash ] && folder=bash-completion/completions
  mkdir -p "$tree/share/$folder"
  "$tree/bin/replicator" completions "$kind" >"$tree/share/$folder/$file"
done
units=$tree/lib/systemd/system
install -Dm644 -t "$units" "$here"/*.{service,timer}
sed "s/^Description=.*/Description=A witness of a chain (replicator)/; s/replicator node/replicator witness/" "$here/replicator.service" \
  >"$units/replicator-witness.service"
# Template units such as replicator@NAME.service, for several clusters on one machine.
for unit in replicator{,-witness,-backup-follow}.service replicator-backup{,-verify}.{service,timer}; do
  sed "s|^Description=.*|&: %i|; s|/etc/replicator/node\.toml|/etc/replicator/%i.toml|; s|/etc/replicator/backup\.env|/etc/replicator/%i.env|
    s|^ExecStartPre=.*|& /var/backups/replicator/%i|; s|^\(ExecStart=.*/var/backups/replicator\)$|\1/%i|" "$units/$unit" >"$units/${unit/./@.}"
done
install -Dm644 "$here/node.toml" "$tree/share/doc/replicator/node.toml"
mkdir -p "$packages"
rm -f "$packages"/replicator[-_]*.{tar.gz,deb}
tar -C "$root" --owner=0 --group=0 --sort=name -czf "$packages/$name.tar.gz" "$name"
echo "$packages/$name.tar.gz"

if ! command -v dpkg-deb >/dev/null; then
  echo "skipped: there is no dpkg-deb here, so no Debian package"
  exit
fi
deb=$root/deb
mkdir -p "$deb/usr" "$deb/etc/replicator" "$deb/DEBIAN"
cp -a "$tree"/{bin,share,lib} "$deb/usr/"
install -m644 "$here/node.toml" "$deb/etc/replicator/node.toml"
echo /etc/replicator/node.toml >"$deb/DEBIAN/conffiles"
# Programs don't start with an older glibc than the one they were built with.
glibc=$(objdump -p "$tree"/bin/* | grep -o 'GLIBC_[0-9][0-9.]*' | sort -uV | tail -n 1)
cat >"$deb/DEBIAN/control" <<CONTROL
Package: replicator
Version: $version
Architecture: $machine
Maintainer: The replicator developers <replicator@localhost>
Section: database
Priority: optional
Depends: libc6 (>= ${glibc#GLIBC_}), libgcc-s1, ca-certificates
Installed-Size: $(du -sk "$deb/usr" | cut -f1)
Description: Keeps a wasm state machine identical on several computers
 Nodes replicate a log by majority or as a chain, and apply it to a module
 that knows nothing of them. A chat is the first one, with its client.
CONTROL
install -m755 "$here"/debian/* "$deb/DEBIAN/"
dpkg-deb --root-owner-group --build "$deb" "$packages/replicator_${version}_$machine.deb" >/dev/null
echo "$packages/replicator_${version}_$machine.deb"
