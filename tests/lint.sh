#!/usr/bin/env bash
# Checks the files in other languages than Rust: all with their language's linter, and all but tests with its type
# checker. Files that the commit BEFORE has already are exempt, also if they have moved. tests/install.sh installs the tools.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
BEFORE=8d513a82
root=$PWD
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}")/tools
PATH=$PATH:$root/tests/tools/node_modules/.bin:$tools/bin:$tools/python/bin
failed=0

added=$(git diff --find-renames -l0 --diff-filter=A --name-only $BEFORE && git ls-files --others --exclude-standard) ||
  { echo "lint: this needs the history since $BEFORE: git fetch --unshallow"; exit 1; }
# Prints the new files whose names match a pattern. Generated files don't count.
new() { grep -E "$1" <<<"$added" | grep -v '/generated/'; }
without_tests() { grep -vE '(^|/)tests?/|[._]test\.[a-z]+$'; }

# check PROGRAM ARGUMENT… <FILES: runs the program with the files as its last arguments, if there are any.
check() {
  local files
  mapfile -t files
  [ ${#files[@]} != 0 ] || return 0
  if command -v "$1" >/dev/null; then "$@" "${files[@]}" || failed=1; else tests/missing.sh "$1" || failed=1; fi
}

# Prints the nearest folder above a file that has a file of the given name. Prints nothing if there is none.
nearest() {
  local folder=$1
  while [ "$folder" != . ]; do
    folder=$(dirname "$folder")
    [ ! -e "$folder/$2" ] || { echo "$folder"; return; }
  done
}

scripts='\.([cm]?[jt]s|[jt]sx)$'
# These scripts run in the engine for TypeScript, which has other globals than Node.js.
in_engine='^statemachine/(typescript/(runtime|tests)|examples/auction-ts)/'
check shellcheck < <(new '\.sh$')
check actionlint < <(new '^\.github/workflows/.*\.ya?ml$')
check ruff check --quiet --no-cache --config tests/tools/ruff.toml < <(new '\.py$')
# The chat's example imports code that its user generates from the protos. mypy gets the types of that code.
stubs=$(mktemp -d)
trap 'rm -r "$stubs"' EXIT
check python-grpc-tools-protoc -I proto --mypy_out="quiet:$stubs" --mypy_grpc_out="quiet:$stubs" \
  < <(printf '%s\n' chat/v1/chat.proto replicator/v1/client.proto)
MYPYPATH=$stubs check mypy --strict --no-error-summary --cache-dir=/dev/null < <(new '\.py$' | without_tests)
check eslint --config tests/tools/eslint.config.mjs < <(new "$scripts")
check tsc --noEmit --strict --allowJs --checkJs --target esnext --lib esnext --module preserve --typeRoots none \
  statemachine/typescript/{replicator,runtime/globals/globals}.d.ts < <(new "$scripts" | grep -E "$in_engine")
# The pages and the client library have a tsconfig.json, and other checks run tsc on all of their TypeScript.
check tsc --noEmit --strict --allowJs --checkJs --skipLibCheck --target es2022 --module nodenext \
  --typeRoots tests/tools/node_modules/@types --types node < <(new "$scripts" | without_tests | grep -vE "$in_engine" |
  while read -r file; do
    [[ $file = *.ts?(x) && -n $(nearest "$file" tsconfig.json) ]] || echo "$file"
  done)
# go vet checks types too. It takes the files of one package at a time. The programs that import a generated client
# are vetted by their tests.
while read -r folder; do
  check go vet -C "$folder" < <(cd "$folder" && ls -- *.go)
done < <(new '\.go$' | grep -v '^tests/e2e/tests/clients/' | xargs -r -n 1 dirname | sort -u)
unformatted=$(check gofmt -l < <(new '\.go$'))
[ -z "$unformatted" ] || { echo "gofmt: $unformatted"; ! command -v gofmt >/dev/null || failed=1; }
exit "$failed"
