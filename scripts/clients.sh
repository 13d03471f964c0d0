#!/usr/bin/env bash
# Real MQTT clients against a real broker: see docs/clients.md, and --help.
#
#   scripts/clients.sh [--quick] [--write] [NAME...]
#   scripts/clients.sh --figures [--broker BROKER]... [NAME...]
#
# Needs the tools that CONTRIBUTING.md names, and installs the rest. BIFRO_BINARIES names a directory with binaries that
# are built already.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/require.sh python3
if [ -z "${BIFRO_BINARIES:-}" ]; then
    cargo build --quiet --release --locked
    BIFRO_BINARIES=${CARGO_TARGET_DIR:-target}/release
fi
export BIFRO_BINARIES PYTHONPATH=tests/clients PATH=$PATH:/usr/sbin
exec python3 -u -m driver "$@"
