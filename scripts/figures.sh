#!/bin/sh
# Measures the figures of docs/performance.md, and prints them as a Markdown table:
#   scripts/figures.sh [syscalls] [isolation] [straggler] [idle] [memory] [queued] [retained] [durable] [api]
#                      [drained] [failover] [replaced] [users] [cluster] [ranges] [replicated] [forwarding] [rolling]
#                      [absent] [keys] [upgrade] [delayed] [due] [requests]
# isolation:tenants measures only the noisy neighbours, and isolation:NAME one of them: uploads, hanging, filters,
# passwords, service, retained, queues, wildcards, flood or api.
# BIFRO_FIGURES_SHORT=1 uses fewer and shorter runs. strace is used if it is installed.
set -eu
cd "$(dirname "$0")/.."
cargo build --quiet --release --locked >&2
cargo build --quiet --release --locked --workspace --bin figures >&2
# shellcheck disable=SC3045 # dash and bash have it
ulimit -n "$(ulimit -Hn)"
export BIFRO_BINARIES="${CARGO_TARGET_DIR:-target}/release"
exec "$BIFRO_BINARIES/figures" "$@"
