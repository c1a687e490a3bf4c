#!/usr/bin/env bash
# Tests the web pages of the chat and the console, and checks that the committed files in their folders `generated` are
# what their sources give.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v npm >/dev/null || exec tests/missing.sh npm

compare() { # compare COMMITTED BUILT
  diff -rq "$1" "$2" || { echo "$PWD/$1 is outdated: run \`make page\`, and commit the result"; exit 1; }
}

for page in statemachine/chat/web replicator/tools/console/web; do (
  cd $page
  [ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --silent
  if [ -d src/generated ]; then
    npm run --silent proto -- --output target/proto
    compare src/generated target/proto/src/generated
  fi
  npx tsc
  npx vite build --outDir target/generated --logLevel warn
  compare generated target/generated
  npm test --silent >target/test.log || { cat target/test.log; exit 1; }
); done
