#!/usr/bin/env bash
# Runs the tests that a change can affect: those of the changed crates, and of all crates that depend on them. The quick
# tests come first, and the first failure ends the run.
#
#   scripts/affected.sh           unit tests and style; then the fuzzers, the simulator and the tests with real brokers
#   scripts/affected.sh --unit    only unit tests and style
#   scripts/affected.sh --list    only prints the crates
#
#   BIFRO_BASE    the change is all that differs from this commit (default: where this branch has left main)
set -euo pipefail
cd "$(dirname "$0")/.."

mode=${1:-}
if [[ ! $mode =~ ^(--unit|--list|)$ ]]; then
    echo "usage: $0 [--unit | --list]" >&2
    exit 2
fi

changed_files() {
    git diff --name-only --no-renames "${BIFRO_BASE:-$(git merge-base HEAD main)}"
    git ls-files --others --exclude-standard
}

# Prints a file, and the sources that include or read it.
with_readers() {
    echo "$1"
    git grep --files-with-matches --fixed-strings "/${1##*/}\"" -- '*.rs' || true
}

# Prints the manifests of the crates that a file belongs to.
manifests_of() {
    local dir=$1
    case $1 in
        Cargo.* | rust-toolchain.toml | .cargo/* | tests/fixtures/*) git ls-files '*Cargo.toml' ;;
        cmd/programs/*) echo Cargo.toml ;;
        *)
            while [[ $dir == */* && ! -e $dir/Cargo.toml ]]; do dir=${dir%/*}; done
            # The tests with real brokers also check the documents and the scripts.
            if [ -e "$dir/Cargo.toml" ]; then echo "$dir/Cargo.toml"; else echo tests/Cargo.toml; fi
            ;;
    esac
}

# Prints a crate, and the crates that depend on it.
with_dependents() {
    local name
    name=$(sed -n '0,/^name = /s/^name = "\(.*\)"/\1/p' "$1")
    cargo tree --locked --workspace --prefix none --invert "$name" | cut -d ' ' -f 1
}

# for_each FUNCTION: calls it with each line of the input, and prints each result once.
for_each() {
    local line
    while IFS= read -r line; do "$1" "$line"; done | sort -u
}

crates=$(changed_files | for_each with_readers | for_each manifests_of | for_each with_dependents)
# The tests with real brokers run these programs, which Cargo does not know.
if grep -qxE 'bifro-(uring|bench|limit)' <<<"$crates"; then
    crates=$(printf '%s\nbifro-tests\n' "$crates" | sort -u)
fi
echo "${crates:-no crate is affected}"
if [[ -z $crates || $mode == --list ]]; then
    exit 0
fi

read -ra packages <<<"-p ${crates//$'\n'/ -p }"
cargo quick --locked --quiet "${packages[@]}" -p bifro-tests --test style
if [[ $mode != --unit ]]; then
    cargo test --locked "${packages[@]}" --test '*'
fi
