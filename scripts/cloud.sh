#!/usr/bin/env bash
# Measures one scenario on a model of three cloud machines: four shards, 1 ms apart, 100 Mbit/s, syncs of 2 ms, and default
# settings. Light traffic of all kinds runs beside it. It fails if a target is missed. Times need a quiet machine.
#
#   scripts/cloud.sh SCENARIO [SIZE] [OPTION of fleet.sh...] [-- OPTION of bifro-bench fleet...]
#
#   broadcast [5]      so many MB for 500 connected and 10,000 absent persistent sessions
#   catch-up [1000]    a node was stopped while so many MB were stored
#   fill [1000]        a fourth node joins a cluster that has so many MB
#   pause [3]          each node in turn pauses for 5 s, so many times; in every second round its monotonic clock stops too
#   return [1000000]   a node with so many subscriptions of clean sessions returns from a pause
#   kill [5000]        a node is killed, while so many devices are connected to the cluster
set -euo pipefail

# The longest wait of other clients when a node fails.
readonly FAILOVER_S=2.5
# The default grace of a silent node's connections, and 3 s.
readonly LAST_WILL_S=13

usage() { sed -n '2,/^set/s/^# \{0,1\}//p' "$0"; exit 2; }

# expect EVENT BOUND...
expect() {
    local bound
    for bound in "${@:2}"; do generator+=(--expect "$1:$bound"); done
}

(($#)) || usage
scenario=$1 size='' devices=500
shift
if [[ ${1:-} =~ ^[0-9]+$ ]]; then size=$1; shift; fi
fleet=(--shards 4 --delay 1 --bandwidth 100 --sync 2 --counters)
generator=(--all-kinds --rate 20 --watch 3)
unnoticed=('wait_s<=0.5' 'refused<=0' 'lost<=0' 'disconnects<=0')
# The data is stored without a limit on the links, to save time.
load=(bandwidth:0 "load:${size:-1000}" bandwidth:100)

case $scenario in
    broadcast)
        # A round of checkpoints writes more than the broadcast may. So the calm time and the broadcast lie between two
        # rounds, and the second shows what the broadcast has left to write.
        events=(balance checkpoints wait:15 "broadcast:${size:=5}" collect:50 checkpoints)
        generator+=(--receivers 500 --absent 10000)
        expect broadcast "links_mb<=$((6 * size))" "writes_mb<=$((6 * size))" 'elections<=0' "${unnoticed[@]}"
        ;;
    catch-up)
        events=(stop:3 "${load[@]}" catch-up:3)
        expect catch-up 'link_share>=0.5' "${unnoticed[@]}"
        ;;
    fill)
        events=("${load[@]}" fill:4)
        expect fill 'link_share>=0.5' "${unnoticed[@]}"
        ;;
    pause)
        devices=5000 events=() kinds=(pause suspend)
        for ((round = 0; round < ${size:-3}; round++)); do events+=("${kinds[round % 2]}":5:{3,2,1}); done
        # A will that is only late must still be counted.
        generator+=(--watch 10)
        for kind in "${kinds[@]:0:round}"; do expect "$kind" 'wills<=0' 'disconnects<=0' "wait_s<=$FAILOVER_S"; done
        ;;
    return)
        events=(balance pause:5:3)
        generator+=(--subscriptions "${size:-1000000}" --watch 15 --patience 600)
        expect pause 'later_wait_s<=0.3' 'disconnects<=0'
        ;;
    kill)
        devices=${size:-5000} events=(balance kill:3)
        expect kill "wait_s<=$FAILOVER_S" 'missing_wills<=0' "last_will_s<=$LAST_WILL_S"
        ;;
    *) usage ;;
esac

while (($#)) && [ "$1" != -- ]; do fleet+=("$1"); shift; done
exec "$(dirname "$0")/fleet.sh" --devices "$devices" "${fleet[@]}" "${events[@]}" -- --connected "$devices" "${generator[@]}" "${@:2}"
