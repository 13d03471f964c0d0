#!/bin/sh
# Counts the broker's instructions, allocations and simulated cache misses with callgrind, and compares them with
# bench/instructions.toml. It needs valgrind and a C compiler, and takes about four minutes after the build.
#   scripts/instructions.sh             fails if a count is worse by over 10 %
#     --update                          records what is
#     --only PREFIX                     only the counts whose names begin with this
#     --functions N                     names the N most costly functions of each count
#     --keep DIRECTORY                  keeps callgrind's files there
set -eu
cd "$(dirname "$0")/.."
# The release build, but with symbols. They name the functions, and show which calls allocate.
cargo rustc --quiet --release --locked -p bifro-uring --bin bifro-uring -- -C strip=none >&2
# Whoever counts need not be fast.
cargo build --quiet --locked --workspace --bin instructions --bin replication >&2
target=${CARGO_TARGET_DIR:-target}
export BIFRO_BINARIES="$target/release"
exec "$target/debug/instructions" "$@"
