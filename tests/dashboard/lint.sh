#!/usr/bin/env bash
# Checks the dashboard and its test: the vendored files against their packages, format, lints, and types. The types of
# the API's answers come from docs/openapi.json. Ends at the first tool that finds something.
set -euo pipefail
cd "$(dirname "$0")"
./install.sh
readonly ROOT=$PWD/../.. MODULES=$PWD/node_modules
PATH=$MODULES/.bin:$PATH

shellcheck ./*.sh
python3 "$ROOT/scripts/vendored.py" "$MODULES"
prettier --print-width 120 --embedded-language-formatting off --log-level warn --check ./*.js "$ROOT"/cmd/dashboard/{,pages/,parts/}*.js

# A copy, in which declarations stand in for the minified libraries.
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
cp -r "$ROOT/cmd/dashboard" "$copy/page"
cp ./*.js package.json types/* "$copy"
ln -s "$MODULES" "$copy"
cd "$copy"
rm page/vendor/*
echo 'export * from "preact";' >page/vendor/preact.d.ts
echo 'export * from "preact/hooks";' >page/vendor/hooks.d.ts
echo 'export { default } from "htm";' >page/vendor/htm.d.ts
openapi-typescript "$ROOT/docs/openapi.json" --output openapi.d.ts >/dev/null
eslint --max-warnings 0 ./*.js page
# openapi-typescript needs TypeScript 5, so the name `tsc` is taken.
"$MODULES/typescript-7/bin/tsc" --project page.json
"$MODULES/typescript-7/bin/tsc" --project test.json
