#!/usr/bin/env bash
# Installs the tools of `make verify` and `make test-all` on Debian or Ubuntu, as root: packages of the system, and the
# rest into target/tools. Python 3.11 and Node.js 26 must be there.
#
# A new version of a tool must not fail an unrelated commit. So the system's release fixes the versions of its packages,
# and this script and the lock files in tests/tools pin all others.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=${CARGO_TARGET_DIR:-target}/tools
mkdir -p "$tools/bin"
export PATH=$tools/bin:$PATH:/usr/sbin DEBIAN_FRONTEND=noninteractive

# Programs, and the packages that have them.
declare -A packages=(
  [chromium]=chromium [firefox-esr]=firefox-esr [nginx]=nginx-light [caddy]=caddy [haproxy]=haproxy [patch]=patch
  [clang]=clang [wasm-ld]=lld [llvm-ar]=llvm [sqlite3]=sqlite3 [shellcheck]=shellcheck [ip]=iproute2 [xz]=xz-utils
  [nft]=nftables [mkfs.ext4]=e2fsprogs [mkfs.btrfs]=btrfs-progs [debootstrap]=debootstrap [systemd-nspawn]=systemd-container
  ['g++']=g++ [faketime]=faketime
)
missing=()
for program in "${!packages[@]}"; do command -v "$program" >/dev/null || missing+=("${packages[$program]}"); done
[ -e /usr/lib/wasm32-wasi/libc.a ] || missing+=(wasi-libc)
if ! command -v postgres >/dev/null && ! compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null; then
  missing+=(postgresql)
  # The package would create a database, whose server starts with each boot.
  mkdir -p /etc/postgresql-common/createcluster.d
  echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/no-main-cluster.conf
fi
if [ ${#missing[@]} != 0 ] || ! command -v promtool >/dev/null; then apt-get update -qq; fi
if [ ${#missing[@]} != 0 ]; then
  # Debian starts installed servers, unless this program forbids it.
  forbid=/usr/sbin/policy-rc.d
  if [ ! -e $forbid ]; then
    trap 'rm $forbid' EXIT
    printf '#!/bin/sh\nexit 101\n' >$forbid
    chmod +x $forbid
  fi
  apt-get install -qq -y --no-install-recommends "${missing[@]}" >/dev/null
fi

# Prometheus is only unpacked, as nothing but promtool is needed.
if ! command -v promtool >/dev/null; then
  (cd "$tools" && apt-get download -qq prometheus && dpkg-deb --fsys-tarfile prometheus_*.deb |
    tar -x --strip-components=2 ./usr/bin/promtool && rm prometheus_*.deb)
fi

# from_conda PACKAGE=VERSION PROGRAM…: installs a package of conda-forge, and links its programs into $tools/bin. Without
# micromamba, the system's programs are used, whatever their version.
from_conda() {
  local package=$1 folder=${1/=/-} program
  if ! command -v micromamba >/dev/null; then
    command -v "$2" >/dev/null || { echo "install $2 ($package), or micromamba"; exit 1; }
    return
  fi
  [ -x "$tools/$folder/bin/$2" ] ||
    micromamba create --quiet --yes --prefix "$(realpath "$tools")/$folder" --channel conda-forge "$package"
  for program in "${@:2}"; do ln -sf "../$folder/bin/$program" "$tools/bin/"; done
}

deny=0.19.0
command -v micromamba cargo-deny >/dev/null || cargo install --locked --root "$tools" cargo-deny@$deny
from_conda cargo-deny=$deny cargo-deny
# Modules in Go need at least Go 1.24, which is newer than Debian's.
from_conda go-nocgo=1.26.3 go gofmt
from_conda actionlint=1.7.12 actionlint
# The S3 server for the tests of backups.
from_conda minio-server=2025.01.20.14.49.07 minio
from_conda mdbook=0.5.2 mdbook
from_conda mdbook-mermaid=0.17.0 mdbook-mermaid
rustup target list --installed | grep -qx wasm32-wasip1 || rustup target add wasm32-wasip1

python3 -m venv "$tools/python"
"$tools/python/bin/pip" install --quiet --disable-pip-version-check --requirement tests/tools/requirements.txt
npm ci --silent --prefix tests/tools
