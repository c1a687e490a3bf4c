#!/usr/bin/env bash
# Runs the tests of `make faults`, which need root and kernel tools, or take minutes. Reports which ones can't run here,
# and why; with STRICT set, that is a failure. Expects that the programs are built. With SHARES, runs one share of each
# kind (tests/share.sh).
set -euo pipefail
cd "$(dirname "$0")/.."

try_mount() {
  local dir
  dir=$(mktemp -d)
  mount -t tmpfs -o size=64k tmpfs "$dir" && umount "$dir"
  rmdir "$dir"
}

# Prints why a kind of fault can't be tested here, or nothing if it can.
missing() {
  if [ "$1" != transfers ] && [ "$1" != modes ] && [ "$(id -u)" != 0 ]; then
    echo "it changes the kernel's packet filter or mounts file systems, which needs root"
    return
  fi
  local output tool
  case $1 in
    cuts)
      if ! command -v nft >/dev/null; then echo "nft is missing; it comes with the package nftables"
      elif ! output=$(nft list tables 2>&1); then echo "this kernel refuses nft: $output"; fi ;;
    power | disks)
      if ! (exec 3<>/dev/fuse) 2>/dev/null; then
        echo "/dev/fuse can't be opened; the kernel has no FUSE, or this container isn't given it"
      elif ! output=$(try_mount 2>&1); then
        echo "this container may not mount file systems: $output"
      elif [ "$1" = disks ]; then
        for tool in mkfs.ext4 e2fsck losetup; do
          command -v "$tool" >/dev/null || { echo "$tool is missing; it comes with e2fsprogs or util-linux"; return; }
        done
        output=$(losetup -f 2>&1) || echo "this kernel gives no loop device: $output"
      fi ;;
    transfers | modes) ;;
    *) echo "there is no such fault: choose of cuts, power, disks, transfers and modes" ;;
  esac
}

# run PROGRAM MODULE [THREADS]: runs the program's ignored tests in this module that match TEST. An empty MODULE means all.
run() {
  # Build with --workspace, like `make test`. With --package, dependencies would be compiled again with other features.
  local names test=("${CARGO:-cargo}" test --locked --workspace --test "$1" -- --ignored)
  names=$("${test[@]}" --list | sed -nE "/^$2.*${TEST:-}/s/: test$//p") || return
  [ -z "$names" ] || tests/share.sh <<<"$names" | xargs "${test[@]}" --show-output --test-threads "${3:-1}" --exact
}

failed=()
for kind in "$@"; do
  why=$(missing "$kind")
  if [ -n "$why" ]; then
    echo "SKIPPED make faults FAULTS=$kind, NOTHING WAS TESTED: $why"
    [ -z "${STRICT:-}" ] || failed+=("$kind")
    continue
  fi
  began=$SECONDS
  case $kind in
    # Tests of cuts mostly wait, and each has its own table in the packet filter. Tests with mounted disks run one at a
    # time: a process that one test starts could briefly hold a file of another test's disk, which then can't be unmounted.
    cuts) run end_to_end cuts:: "$(nproc)" ;;
    power) run mounted "" && run end_to_end power:: ;;
    disks) run end_to_end disks:: ;;
    transfers)
      # Cuts transfers at every byte, and flips every bit of a log. `make test` uses only some of these places.
      CUT_EVERY=${CUT_EVERY:-1} ${CARGO:-cargo} test --locked --workspace --lib --test storage -- --nocapture \
        transfer_cut transfer_interrupted flipped_bit && run end_to_end transfer:: ;;
    # Otherwise most of these tests run in one replication mode or order.
    modes) MODES=all ${CARGO:-cargo} test --locked --workspace --test end_to_end -- --include-ignored \
      chain:: damage:: images:: quarantine:: resume:: snapshots:: swap:: ;;
  esac || failed+=("$kind")
  echo "$kind: $((SECONDS - began)) s"
done
[ ${#failed[@]} = 0 ] || { echo "FAILED: ${failed[*]}"; exit 1; }
