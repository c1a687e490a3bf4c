#!/usr/bin/env bash
# build.sh OUT: bundles strip.js with sucrase into OUT/sucrase.js.gz, with Node.js. Prints the licences of the bundled
# packages as Markdown.
set -euo pipefail
cd "$(dirname "$0")"
npm ci --silent >&2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
npx esbuild strip.js --bundle --minify --target=es2022 --legal-comments=none --log-level=warning \
  --outfile="$work/sucrase.js" --metafile="$work/inputs.json" >&2
gzip -9n <"$work/sucrase.js" >"$1/sucrase.js.gz"
grep -oE '"node_modules/(@[^/"]+/)?[^/"]+' "$work/inputs.json" | cut -c2- | LC_ALL=C sort -u | while read -r package; do
  printf '## %s %s\n\n```text\n' "${package#node_modules/}" "$(node -p "require('./$package/package.json').version")"
  cat "$package"/LICENSE*
  printf '\n```\n\n'
done
