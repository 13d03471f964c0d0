#!/bin/sh
# Counts the broker's instructions per message with callgrind and compares with bench/instructions.toml; about a minute.
#   scripts/instructions.sh             fails if a path is worse by over 10 %
#   scripts/instructions.sh --update    records what is
set -eu
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
cargo build --quiet --release --locked --bin bifro-uring >&2
# Whoever counts need not be fast.
cargo build --quiet --locked --workspace --bin instructions --bin replication >&2
export BIFRO_BINARIES="$target/release"
# A write costs more turns of the shard if the shard sleeps before the writer's thread answers. On one CPU, and without
# preemption at a wake-up, it always does. Otherwise that race moves the count by over 10 %.
cpu=$(sed -n 's/^Cpus_allowed_list:[^0-9]*\([0-9]*\).*/\1/p' /proc/self/status)
exec taskset --cpu-list "$cpu" chrt --batch 0 "$target/debug/instructions" "$@"
