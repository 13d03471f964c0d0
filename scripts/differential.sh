#!/usr/bin/env bash
# Random MQTT scripts against mosquitto and this broker: see docs/development.md, and --help.
#
#   scripts/differential.sh [--seconds S] [--first-seed N | --seed N] [--setups NAME...]
#
# Needs Python 3.15 and Debian's mosquitto. BIFRO_BINARIES names a directory with binaries that are built already.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/require.sh python3
if [ -z "${BIFRO_BINARIES:-}" ]; then
    cargo build --quiet --release --locked --bin bifro-uring
    BIFRO_BINARIES=${CARGO_TARGET_DIR:-target}/release
fi
export BIFRO_BINARIES PYTHONPATH=tests
exec python3 -u -m differential "$@"
