#!/bin/sh
# Measures the acceptance figures and prints them as a Markdown table:
#   scripts/figures.sh [idle] [syscalls] [isolation] [throughput] [memory] [cores] [queued] [durable] [cluster]
#                      [replicated] [forwarding] [rolling] [upgrade] [api] [straggler]
# About fifteen minutes, most of it idle connections; BIFRO_FIGURES_SHORT=1 takes about two.
# strace and mosquitto are used if they are installed.
set -eu
cd "$(dirname "$0")/.."
cargo build --quiet --profile dist --locked -p bifro-uring -p bifro-bench --bins >&2
# shellcheck disable=SC3045 # dash and bash have it
ulimit -n "$(ulimit -Hn)"
export BIFRO_BINARIES="${CARGO_TARGET_DIR:-target}/dist"
exec cargo run --quiet --release --locked -p bifro-tests --example figures -- "$@"
