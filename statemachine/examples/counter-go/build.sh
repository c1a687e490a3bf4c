#!/bin/sh
# Builds the counter in Go: ./build.sh FILE.wasm. Needs Go 1.24 or later. If Go is missing, prints an error and exits
# with status 77.
set -eu
if ! command -v go >/dev/null; then
  echo "Go 1.24 or later is needed to build for WASI" >&2
  exit 77
fi
module=$(realpath "$1")
cd "$(dirname "$0")"
GOOS=wasip1 GOARCH=wasm go build -buildmode=c-shared -trimpath -buildvcs=false -o "$module" .
