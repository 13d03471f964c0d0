#!/usr/bin/env bash
# Runs the simulator on all cores with fresh seeds, until the time is up or a seed fails.
#
#   scripts/seeds.sh [MINUTES [FIRST_SEED]]     default: 120 minutes, and seeds taken from the clock
#
# BIFRO_BINARIES names a directory with a bifro-sim that is built already.
set -euo pipefail
cd "$(dirname "$0")/.."
readonly MINUTES=${1:-120} FIRST=${2:-$(($(date +%s) * 1000))}
CORES=$(nproc)
readonly CORES BATCH=10
# Most time goes to the services, which have the most states.
readonly KINDS=(
    'services --nodes 3' 'services --nodes 5' '--nodes 3' 'services --nodes 3 --queue'
    'services --nodes 4' 'services --nodes 3 --episodes 2' '--nodes 5' 'services --nodes 4 --episodes 2 --queue'
    'services --script workers' 'services --script workers-in-maintenance' 'services --script short-pauses'
    'services --script delays' 'services --script delays-in-maintenance' 'control --nodes 3' 'control --nodes 5'
)

if [ -z "${BIFRO_BINARIES:-}" ]; then
    cargo build --quiet --release --locked -p bifro-sim
    BIFRO_BINARIES=${CARGO_TARGET_DIR:-target}/release
fi
failed=$(mktemp)
trap 'rm -f "$failed"' EXIT

work() {
    local core=$1 round kind seed report
    for ((round = 0; SECONDS < MINUTES * 60; round++)); do
        [ -s "$failed" ] && return
        read -ra kind <<<"${KINDS[(round + core) % ${#KINDS[@]}]}"
        seed=$((FIRST + (round * CORES + core) * BATCH))
        if ! report=$("$BIFRO_BINARIES/bifro-sim" "${kind[@]}" --seed $seed --seeds $BATCH); then
            echo "${kind[*]} --seed $seed --seeds $BATCH failed: $report" | tee -a "$failed"
            return
        fi
        echo "${kind[*]} --seed $seed: ${report##*$'\n'}"
    done
}

SECONDS=0
for ((core = 0; core < CORES; core++)); do
    work $core &
done
wait
echo "CPU time, of this shell and of the simulator:"
times
[ ! -s "$failed" ]
