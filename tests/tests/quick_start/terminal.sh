#!/usr/bin/env bash
# Stands for cargo, bifro-uring and bifroctl while a test types what the documents say: what cargo would build is there already, what stays open
# goes on in the background as in a terminal of its own, and questions are answered. BUILT has the programs, CHECKOUT their sources.
set -euo pipefail
name=$(basename "$0")
case "$name $*" in
    "cargo build "*)
        package=$(sed -n 's/.* -p \([^ ]*\).*/\1/p' <<< "$*")
        sources=$CHECKOUT/cmd/programs/bin
        [ -z "$package" ] || sources=$(dirname "$(grep -l "^name = \"$package\"$" "$CHECKOUT"/*/Cargo.toml)")/src/bin
        mkdir -p target/debug
        for source in "$sources"/*.rs; do ln -sf "$(realpath "$0")" "target/debug/$(basename "$source" .rs)"; done
        ;;
    "cargo test "*) ;;
    bifro-uring*--check-config*) exec "$BUILT/$name" "$@" ;;
    bifro-uring*)
        if [ -e broker ]; then kill "$(cat broker)" && tail --pid="$(cat broker)" -f /dev/null; fi
        # Emptied here, or the wait below could read the line of the broker before.
        : > log
        "$BUILT/$name" "$@" > log 2>&1 &
        echo $! > broker
        until grep -q " ready " log; do kill -0 $! || { cat log; exit 1; }; sleep 0.1; done
        ;;
    "bifroctl sub "*" -C "*) exec "$BUILT/$name" "$@" ;;
    "bifroctl sub "*) "$BUILT/$name" "$@" >> heard & ;;
    "bifroctl pub "*" -q 1")
        # Whoever types is slower than a subscription, this is not.
        message=$(sed 's/.* -m \(.*\) -q 1/\1/' <<< "$*")
        for _ in $(seq 100); do
            "$BUILT/$name" "$@"
            if grep -qF "$message" heard; then exit; fi
            sleep 0.1
        done
        echo "no terminal shows \"$message\"" >&2
        exit 1
        ;;
    "bifroctl passwd add "*) printf 'secret\nsecret\n' | script -qec "$(printf '%q ' "$BUILT/$name" "$@")" /dev/null ;;
    *) exec "$BUILT/$name" "$@" ;;
esac
