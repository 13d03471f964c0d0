#!/bin/sh
# Measures the figures of docs/performance.md, and prints them as a Markdown table:
#   scripts/figures.sh [memory] [features] [publishes] [lists] [retained] [absent] [connectors] [columns] [sparkplug]
#                      [backlog] [workers] [keys] [delayed] [due] [requests] [users] [logins] [cluster] [rolling]
#                      [upgrade]
# BIFRO_FIGURES_SHORT=1 uses fewer and shorter runs.
set -eu
cd "$(dirname "$0")/.."
cargo build --quiet --release --locked >&2
cargo build --quiet --release --locked --workspace --bin figures >&2
# shellcheck disable=SC3045 # dash and bash have it
ulimit -n "$(ulimit -Hn)"
export BIFRO_BINARIES="${CARGO_TARGET_DIR:-target}/release"
exec "$BIFRO_BINARIES/figures" "$@"
