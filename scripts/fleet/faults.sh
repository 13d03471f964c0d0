# shellcheck shell=bash
# The faults of scripts/fleet.sh, which sources this file and describes them.

# A fault that comes and goes is on for this long, and then off for as long.
readonly FLAP_S=5
readonly FAULTS_THAT_FLAP='sleep|spin|port|link|(loss|sync|cpu)=[1-9][0-9]*'
readonly FAULTS="$FAULTS_THAT_FLAP|dead|newcomer|(delete|shorten|flip)=[^:,]+"
readonly OVERLOAD_CPU=25

# Checks an event before any node is started.
check_fault() {
    [[ $1 =~ ^(sick:($FAULTS)|flap:($FAULTS_THAT_FLAP)|(pause|suspend):[0-9]+):[0-9]+$ ]] || fail "$1 is no event: see --help"
    case $1 in
        *:sleep:* | *:spin:* | *:sync=* | suspend:*) "$ROOT/scripts/require.sh" cc || fail "$1: install a C compiler" ;;
        *:port:* | *:link:* | *:loss=* | *:newcomer:*) hash nft || fail "$1: install nftables" ;;
    esac
}

# prepare_faults EVENT...: only the nodes that need hinder.c are started with it.
prepare_faults() {
    local event hindered=${FLEET_SYNC:+$(nodes)} i
    for event; do
        if [[ $event =~ :(sleep|spin|sync=[0-9]+):|^suspend: ]]; then hindered+=" ${event##*:}"; fi
    done
    [ -z "$hindered" ] || cc -std=c23 -O2 -shared -fPIC -o "$FLEET_STATE/hinder.so" "$ROOT/scripts/fleet/hinder.c"
    for i in $hindered; do
        hinder "$i" none
        echo 0 > "$FLEET_STATE/n$i/suspended"
    done
}

# hinder I ORDER. The file is not truncated, because the node has mapped it.
hinder() { printf '%-32s' "$2" 1<> "$FLEET_STATE/n$1/hinder"; }

has_stopped() { ! grep -qs '^State:.[^TZ]' "/proc/$(pid "$1")"/task/*/status; }

# stand_still pause|suspend SECONDS I
stand_still() {
    local file=$FLEET_STATE/n$3/suspended total_s
    signal STOP "$3"
    # The clock of a thread that stood still for less than this time would go back.
    await "the stop of node $3" has_stopped "$3"
    if [ "$1" = suspend ]; then
        total_s=$(($(cat "$file") + $2))
        echo "$total_s" 1<> "$file"
    fi
    touch "$FLEET_STATE/changed"
    sleep "$2"
    signal CONT "$3"
}

# The thread of node I's last shard. Younger threads may have inherited its name.
last_shard() {
    grep -s '^shard-' "/proc/$(pid "$1")"/task/*/comm | awk -F '[/-]' '{ print $NF, $5 }' | sort -k1,1nr -k2,2n |
        awk 'NR == 1 { print $2 } END { exit !NR }' || fail "node $1 has no thread of a shard"
}

# drop I MATCH: node I drops the packets that arrive and match. A sender would get an error if it dropped them itself.
drop() {
    ip netns exec "$(space "$1")" nft "add table ip fault
        add chain ip fault arriving { type filter hook prerouting priority 0; }
        add rule ip fault arriving $2 drop"
}

drop_nothing() {
    local i
    for i in $(nodes); do ip netns exec "$(space "$i")" nft 'add table ip fault; delete table ip fault'; done
}

# lose I PERCENT
lose() {
    local i chance="meta l4proto udp numgen random mod 100 < $2"
    for i in $(nodes); do
        if ((i == $1)); then drop "$i" "$chance"; else drop "$i" "ip saddr $NETWORK.$1 $chance"; fi
    done
}

# damage I HOW PATTERN: harms the largest file that matches. A file of the log may end in unused zeros, so the place of
# the damage is derived from the number of other bytes.
damage() {
    local data=$FLEET_STATE/n$1/data file at byte
    file=$(find "$data" -type f -size +0 -path "$data/$3" -printf '%s %P\n' | sort -n | sed -n '$s/^[0-9]* //p')
    [ -n "$file" ] || fail "node $1 has no file that matches $3"
    at=$(($(tr -d '\0' < "$data/$file" | wc -c) / 2))
    echo "node $1: $2 $file"
    case $2 in
        delete) rm "$data/$file" ;;
        shorten) truncate -s "$at" "$data/$file" ;;
        flip)
            byte=$(od -An -tu1 -j "$at" -N1 "$data/$file")
            printf '%b' "\\0$(printf %o $((byte ^ 1)))" | dd of="$data/$file" bs=1 seek="$at" conv=notrunc status=none
            ;;
    esac
}

# begin_fault FAULT I
begin_fault() {
    local kind=${1%%=*} value=${1#*=} i=$2 last_port=$((CLUSTER_PORT + FLEET_SHARDS)) thread
    case $kind in
        dead) drive kill "$i" ;;
        newcomer) drop "$i" "udp dport $((CLUSTER_PORT + 1))-$last_port"; launch "$i" ;;
        sleep | spin) thread=$(last_shard "$i"); hinder "$i" "$kind $thread" ;;
        sync) hinder "$i" "sync $value" ;;
        port) drop "$i" "udp dport $last_port" ;;
        link) drop "$i" "ip saddr $NETWORK.1"; drop 1 "ip saddr $NETWORK.$i" ;;
        loss) lose "$i" "$value" ;;
        cpu) limit_cpu "$i" "$value" ;;
        delete | shorten | flip) drive kill "$i"; damage "$i" "$kind" "$value"; launch "$i" ;;
    esac
}

# end_fault FAULT I
end_fault() {
    case ${1%%=*} in
        dead) launch "$2" ;;
        sleep | spin | sync) hinder "$2" none ;;
        newcomer | port | link | loss) drop_nothing ;;
        cpu) limit_cpu "$2" "$FLEET_CPU" ;;
    esac
}

# flap FAULT I
flap() {
    while true; do
        begin_fault "$@"
        sleep "$FLAP_S"
        end_fault "$@"
        sleep "$FLAP_S"
    done
}

# Persistent sessions on all nodes that publish as fast as they get answers. The load starts again if it fails.
overload() {
    local i targets=()
    for i in $(nodes); do
        if [ -e "$FLEET_STATE/n$i/pid" ]; then targets+=(--target "$NETWORK.$i:1883"); fi
        limit_cpu "$i" "$OVERLOAD_CPU"
    done
    while true; do
        hub "$BENCH" pair "${targets[@]}" --protocol 5 --pairs 200 --window 100 --qos 1 --persistent --duration 60 || sleep 1
    done >> "$FLEET_STATE/../overload.log" 2>&1
}

# start_job NAME COMMAND...: runs a command in a process group of its own, until `end_job NAME`.
start_job() {
    set -m
    "${@:2}" < /dev/null &
    echo $! > "$FLEET_STATE/$1.job"
    disown
    set +m
}

end_job() {
    local job
    [ -e "$FLEET_STATE/$1.job" ] || return 0
    job=$(cat "$FLEET_STATE/$1.job")
    rm "$FLEET_STATE/$1.job"
    kill -- "-$job" 2> /dev/null
}

may_lose_a_node() { [[ $(ask cluster 2> /dev/null) == *"cluster survives any"* ]]; }

# cure FAULT [I]
cure() {
    local i
    end_job fault || fail "$1 has ended too early"
    if [ "$1" = overload ]; then
        for i in $(nodes); do limit_cpu "$i" "$FLEET_CPU"; done
        return
    fi
    end_fault "$@"
    if has_ended "$2"; then
        echo "node $2 has ended by itself, and is started again. Its last line: $(tail -n 1 "$FLEET_STATE/../node-$2.log")"
        rm "$FLEET_STATE/n$2/pid"
        launch "$2"
    fi
    await "node $2" is_ready "$2"
    if [[ $1 =~ ^(delete|shorten|flip)= ]]; then await "good replicas on node $2" may_lose_a_node; fi
    touch "$FLEET_STATE/changed"
}

# Prints each change of a node's state, as node 1 sees it.
watch_states() {
    local address state since event page
    local -A known
    while sleep 0.5; do
        if page=$(api 5 'nodes?loads=false'); then echo "$page"; fi
    done | jq --unbuffered -r '.nodes[] | "\(.address) \(.state // .health) (\(.status))"' |
        while read -r address state; do
            if [ "${known[$address]:-well (alive)}" = "$state" ]; then continue; fi
            known[$address]=$state
            address=${address%:*}
            read -r since event < <(tail -n 1 "$FLEET_STATE/events")
            echo "    node ${address##*.} is $state, $(($(date +%s) - since)) s after: $event" | tee -a "$FLEET_STATE/../states.log"
        done
}
