#!/usr/bin/env bash
# What a subscription, topic, session, … costs at 1, 10 and 100 times the usual number: see bench/tools/src/bin/growth/main.rs.
#
#   scripts/growth.sh [--cluster] [--short] [NAME…]
#
# BIFRO_BINARIES names a directory with binaries that are built already.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ -z "${BIFRO_BINARIES:-}" ]; then
    cargo build --quiet --release --locked
    cargo build --quiet --release --locked --workspace --bin growth
    BIFRO_BINARIES=${CARGO_TARGET_DIR:-target}/release
fi
export BIFRO_BINARIES BIFRO_BUILT=1
"$BIFRO_BINARIES/growth" "$@"
