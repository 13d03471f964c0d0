#!/usr/bin/env bash
# Installs the packages of package-lock.json, unless they are there.
set -euo pipefail
cd "$(dirname "$0")"

../../scripts/require.sh node
cmp -s package-lock.json node_modules/installed && exit
npm ci --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error
cp package-lock.json node_modules/installed
