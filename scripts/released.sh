#!/usr/bin/env bash
# Builds the broker of an earlier release from the history, once, and prints its path. The upgrade tests need it.
#
#   scripts/released.sh [COMMIT]    the default is the previous release; docs/compatibility.md lists the commits
#
# Exits with 2 if the checkout lacks the commit.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly COMMIT=${1:-e4ee1b32}
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/released/$COMMIT

if [ ! -x "$CACHE/bifro-uring" ]; then
    if ! git cat-file -e "$COMMIT^{commit}" 2>/dev/null; then
        echo "this checkout lacks the commit $COMMIT: fetch the whole history" >&2
        exit 2
    fi
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    git archive "$COMMIT" | tar --extract --touch --directory "$work"
    # It shares our compiled dependencies. The wrapper does nothing, but Cargo then keeps its crates apart from ours.
    CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
    export CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$work/target RUSTC_WORKSPACE_WRAPPER=env
    (cd "$work" && cargo build --quiet --locked --bin bifro-uring) >&2
    mkdir -p "$CACHE"
    cp "$work/target/debug/bifro-uring" "$CACHE/draft"
    mv "$CACHE/draft" "$CACHE/bifro-uring"
fi
echo "$CACHE/bifro-uring"
