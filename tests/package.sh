#!/usr/bin/env bash
# Tests a Debian package in a container with systemd: installs it, uses its units, and removes it. package.sh
# PACKAGE.deb. Needs root, debootstrap, systemd-container and a Debian mirror. BASE can be the path of an existing
# debootstrap folder.
set -euo pipefail
package=$(realpath "$1")
if [ "$(id -u)" != 0 ] || ! command -v debootstrap >/dev/null || ! command -v systemd-nspawn >/dev/null; then
  echo "package: this test needs root, debootstrap and systemd-container"
  exit 1
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

if [ -n "${BASE:-}" ]; then
  cp -a "$BASE" "$root"
# Use the release of this system, because the programs need the same or a newer glibc.
elif ! debootstrap --variant=minbase --include=systemd-sysv,dbus,caddy,curl,ca-certificates "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$root" >"$work/log" 2>&1; then
  tail -n 3 "$work/log"
  echo "package: debootstrap has failed"
  exit 1
fi
cp "$package" "$root/root/replicator.deb"
cp "$(dirname "$0")/package/inside.sh" "$root/root/inside.sh"
printf '[Service]\nExecStart=/bin/bash /root/inside.sh\n' >"$root/etc/systemd/system/inside.service"
mkdir -p "$root/etc/systemd/system/multi-user.target.wants"
ln -s ../inside.service "$root/etc/systemd/system/multi-user.target.wants/"

boot() { # inside.sh powers the container off
  timeout 300 systemd-nspawn -D "$root" --boot --private-network --register=no --keep-unit --link-journal=no </dev/null >"$work/log" 2>&1 || true
}
boot
if [ ! -e "$root/root/out" ]; then
  tail -n 3 "$work/log"
  echo "package: systemd-nspawn can't boot a container here"
  exit 1
fi
boot
cat "$root/root/out"
tail -n 1 "$root/root/out" | grep -q '^package: all of it works$'
