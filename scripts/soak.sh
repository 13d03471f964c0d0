#!/usr/bin/env bash
# Real brokers under load for minutes or hours, restarted in all ways: see bench/tools/src/bin/soak/main.rs.
#
#   scripts/soak.sh [--minutes M] [--cluster] [--shards N] [--seed S] [--releases]
#
# With libfaketime installed the clocks jump as well. BIFRO_BINARIES names a directory with binaries that are built already.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ -z "${BIFRO_BINARIES:-}" ]; then
    cargo build --quiet --release --locked
    cargo build --quiet --release --locked --workspace --bin soak
    BIFRO_BINARIES=${CARGO_TARGET_DIR:-target}/release
fi
export BIFRO_BINARIES BIFRO_BUILT=1
clock=$(mktemp)
trap 'rm -f "$clock"' EXIT
library=$(find /usr/lib -name libfaketimeMT.so.1 2>/dev/null | head -n 1)
if [ -n "$library" ]; then
    echo +0 >"$clock"
    export LD_PRELOAD="$library" FAKETIME_TIMESTAMP_FILE="$clock" FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1
fi
"$BIFRO_BINARIES/soak" "$@"
