#!/usr/bin/env bash
# Shows that the storage torture and the soak find a planted mistake: a message that goes ahead of the disk is
# acknowledged, although it is neither written nor consumed. Each of them must fail, and report a lost message.
# The torture must also notice a start that ignores the applied index in a table, and a conversion that
# loses the bodies of retained messages.
#
# It builds the test programs with the feature `mutations`. Do not run other tests meanwhile.
set -euo pipefail
cd "$(dirname "$0")/.."
cargo build --quiet --locked --workspace --bins --features bifro-sim/mutations
export BIFRO_BINARIES=${CARGO_TARGET_DIR:-target}/debug BIFRO_PLANTED=AnswerUnwritten

# finds PATTERN COMMAND...: the command must fail, and print a line that matches.
finds() {
    local pattern=$1 report
    shift
    if report=$("$@" 2>&1) || ! grep -E -m 1 "$pattern" <<<"$report"; then
        printf '%s\n%s has not found the mistake\n' "$report" "$*" >&2
        return 1
    fi
}

# This seed goes through the services.
finds 'is lost|which is not message' "$BIFRO_BINARIES/bifro-torture" --minutes 5 --seed 3
BIFRO_PLANTED=IgnoreStateOfTable finds 'is there' "$BIFRO_BINARIES/bifro-torture" --minutes 5 --seed 1 --aim journal
BIFRO_PLANTED=ConvertWithoutBody finds 'message is missing' "$BIFRO_BINARIES/bifro-torture" --minutes 5 --seed 3
finds ': (Skipped|Lost) ' scripts/soak.sh --minutes 5
finds ': (Skipped|Lost) ' scripts/soak.sh --minutes 10 --cluster
