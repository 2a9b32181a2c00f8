#!/usr/bin/env bash
# Copies the console's JavaScript libraries from npm into the repository, so that building needs no Node.
# To update one, change its version here and in tools/lint/package.json, run this script and run the console's browser tests.
set -euo pipefail
lib=$(cd "$(dirname "$0")/.." && pwd)/internal/console/assets/lib
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"

: >"$lib/LICENSES.txt"
for package in preact@11.3.0 htm@3.1.1 uplot@1.6.32; do
  mkdir "${package%@*}"
  tar -xzf "$(npm pack --silent "$package")" --strip-components 1 -C "${package%@*}"
  { printf '%s\n\n' "$package"; cat "${package%@*}/LICENSE"; printf '\n\n'; } >>"$lib/LICENSES.txt"
done

# Browsers cannot resolve bare module names, and the source maps are not shipped.
module() { sed -e 's|from"preact"|from"./preact.js"|' -e '/^\/\/# sourceMappingURL/d' "$1" >"$lib/$2"; }
module preact/dist/preact.mjs preact.js
module preact/hooks/dist/hooks.mjs hooks.js
module htm/dist/htm.module.js htm.js
cp uplot/dist/uPlot.iife.min.js "$lib/uplot.js"
cp uplot/dist/uPlot.min.css "$lib/uplot.css"
