#!/usr/bin/env bash
# Runs `bifro-bench fleet` against a cluster on this machine, and makes its events happen. Needs root: each node has a network
# namespace. Run `cargo build --release -p bifro-uring -p bifro-bench` first, or name their directory in BIFRO_BINARIES.
#
#   scripts/fleet.sh [--devices 10000] [--nodes 3] [--shards 1] [--zones COUNT] [--delay MS] [--front-first] [--maintenance]
#                    [--bandwidth MBIT] [--sync MS] [--counters] [--cpu PERCENT]
#                    [--fault 120] [--minutes 60] [--out target/fleet] [EVENT...] [-- OPTION...]
#
#   kill:I    stop:I    start:I   SIGKILL; SIGTERM, until it has ended; start it again, until it is ready
#   freeze:I  thaw:I              SIGSTOP; SIGCONT, until it is ready
#   cut:I     heal:I              the nodes not named cannot reach it, but clients can; undo that, until it is ready
#   join:I    drain:I             start a new node, until it is ready; `bifroctl node drain`, until it is done
#   front:I                       start a new front end, until it has all routes, and print its memory
#   balance   wait:SECONDS        wait until replicas and leaders have stopped moving; just wait
#
# I is a node other than 1, or several: kill:4,5. Without events all kinds but `front` are run, which takes about ten minutes.
#
# scripts/cloud.sh combines the following events. These two may also hit node 1, and the devices wait for their node:
#
#   pause:SECONDS:I               SIGSTOP, and SIGCONT after this time
#   suspend:SECONDS:I             the same, and its monotonic clock stands still meanwhile (needs cc)
#
#   catch-up:I  fill:I            as start and join, until all replicas are in place and up to date
#   bandwidth:MBIT                changes --bandwidth; 0 lifts the limit
#   checkpoints                   wait for the end of a round of checkpoints, or for a minute without one
#   load:MB                       stores so much for absent sessions
#   broadcast:MB                  one message for the sessions of the OPTIONs --receivers and --absent, until the former have it
#   collect:COUNT                 so many of the absent ones connect, until they have it
#
# The next events last for --fault seconds, and are then cured. I is one node, and no client stays connected to it.
#
#   sick:FAULT:I    the node has the fault all the time
#   flap:FAULT:I    the fault is on for 5 s and off for 5 s; only for the faults from `sleep` to `cpu`
#   overload        all nodes get a quarter of a core, and as many further messages as they accept
#
#   sleep  spin     its last shard stands still, without or with using the CPU (needs cc)
#   sync=MS         each sync takes so much longer (needs cc)
#   port            the port of its last shard is closed (needs nft, as do link, loss and newcomer)
#   link            it and node 1 cannot reach each other
#   loss=PERCENT    datagrams from and to it are lost
#   cpu=PERCENT     it gets so much of one core
#   newcomer        it is a new node, and joins with the ports of its shards closed
#   dead            it is killed, for comparison
#   delete=FILE  shorten=FILE  flip=FILE
#                   it is killed, and starts with a damaged file: the largest that matches, as in 'flip=kv/*/tables/*'
#
# --maintenance adds all kinds of packet, and fails if clients of other nodes notice anything. Without events, it restarts the
#   nodes from 2 on in turn, adds a node, drains and stops node 3, and waits for the balancer.
# --zones 3 puts nodes 1, 4, 7 into one zone, 2, 5, 8 into the next, and so on.
# --delay 5 delays packets between zones, or without zones between nodes, by 5 ms each way (needs cc).
# --bandwidth 100 lets each node send and receive 100 Mbit/s. Neither this nor the delay applies to clients.
# --sync 2 makes each sync of each node 2 ms longer (needs cc).
# --counters counts the bytes between nodes, and gives each node a loop device that counts its writes.
# --front-first makes node 1 a front end, so that every node that stores something can be harmed.
# --cpu 25 confines each node to a quarter of a core, by a cgroup of its own.
# OPTIONs go to `bifro-bench fleet`. The run is broken off after --minutes. The result and the nodes' logs stay in --out, where
# the nodes also have their data while they run. BIFRO_BENCH names another generator. Other BIFRO_ variables configure the nodes.
set -euo pipefail

SELF=$(realpath "$0")
ROOT=$(dirname "$(dirname "$SELF")")
BINARIES=$(realpath -m "${BIFRO_BINARIES:-$ROOT/target/release}")
BENCH=${BIFRO_BENCH:-$BINARIES/bifro-bench}
readonly SELF ROOT BINARIES BENCH NETWORK=10.79.0 CLUSTER_PORT=7946
# The longest wait for a node, a drain or the balancer.
readonly WAIT_MAX_S=600
# Leaders move when no node has come or gone for 30 s. They have stopped when no node's share has changed for STILL_S.
readonly BALANCED_AFTER_S=35 STILL_S=5
# A confined node gets its share of each such period, and stands still for the rest of it.
readonly CPU_PERIOD_US=100000

# shellcheck source=scripts/fleet/faults.sh
source "$ROOT/scripts/fleet/faults.sh"
# shellcheck source=scripts/fleet/machines.sh
source "$ROOT/scripts/fleet/machines.sh"

fail() { echo "fleet.sh: $*" >&2; exit 2; }
usage() { sed -n '2,/^set/s/^# \{0,1\}//p' "$SELF"; exit 2; }
# Namespace 0 has the bridge and the generator, so the machine's own network is not touched.
space() { echo "$(basename "$FLEET_STATE")-$1"; }
hub() { ip netns exec "$(space 0)" "$@"; }
admin() { echo "$NETWORK.$1:9091"; }
# The nodes' secret is also their API key, which requests from the hub need.
key() { cat "$FLEET_STATE/secret"; }
api() { hub curl -sf --noproxy '*' -m "$1" -H "Authorization: Bearer $(key)" "http://$(admin 1)/api/v1/$2"; }
# bifroctl by way of node 1. Exit code 5 only says that other nodes are down.
ask() { BIFROCTL_KEY=$(key) hub "$BINARIES/bifroctl" "$@" --url "$(admin 1)" || [ $? -eq 5 ]; }
metrics() { hub curl -s --noproxy '*' -m 2 "http://$(admin "$1")/metrics"; }
nodes() { find "$FLEET_STATE" -maxdepth 1 -name 'n[0-9]*' -printf '%f\n' | tr -d n | sort -n; }
pid() { cat "$FLEET_STATE/n$1/pid" 2> /dev/null || fail "node $1 does not run"; }
signal() { local pid; pid=$(pid "$2"); kill "-$1" "$pid"; }
has_ended() { ! grep -qs '^State:.[^Z]' "/proc/$(pid "$1")/status"; }

# await WHAT COMMAND...
await() {
    local what=$1 deadline=$((SECONDS + WAIT_MAX_S))
    shift
    until "$@"; do
        ((SECONDS < deadline)) || fail "waited $WAIT_MAX_S s for $what"
        sleep 0.2
    done
}

is_ready() {
    if has_ended "$1"; then fail "node $1 has ended: see its log"; fi
    hub "$BINARIES/bifroctl" health --ready --admin "$(admin "$1")" > /dev/null 2>&1
}

# Where cgroups with a limit on CPU time can be made: version 2, or else version 1.
find_cgroups() {
    local root
    root=$(findmnt -fnt cgroup2 -o TARGET || true)
    if [[ -z $root ]] || ! grep -qsw cpu "$root/cgroup.subtree_control"; then
        root=$(findmnt -fnt cgroup -O cpu -o TARGET || true)
    fi
    [[ -n $root && -w $root ]] || fail "a limit on CPU time needs a writable cgroup file system with the controller cpu, and there is none"
    echo "$root"
}

cgroup() { echo "$FLEET_CGROUPS/$(space "$1")"; }

make_cgroup() {
    mkdir "$(cgroup "$1")" || fail "no cgroup can be made in $FLEET_CGROUPS"
    limit_cpu "$1" "$FLEET_CPU"
}

# limit_cpu I PERCENT. An empty percentage lifts the limit.
limit_cpu() {
    local dir quota=${2:+$(($2 * CPU_PERIOD_US / 100))}
    dir=$(cgroup "$1")
    if [ -e "$dir/cpu.max" ]; then
        echo "${quota:-max} $CPU_PERIOD_US" > "$dir/cpu.max"
    else
        echo "$CPU_PERIOD_US" > "$dir/cpu.cfs_period_us" && echo "${quota:--1}" > "$dir/cpu.cfs_quota_us"
    fi || fail "the limit of $dir cannot be set"
}

remove_cgroup() { [ ! -d "$(cgroup "$1")" ] || rmdir "$(cgroup "$1")" 2> /dev/null; }

# Moves the calling shell into the cgroup of node I, if nodes are confined.
confine() {
    if [ -n "$FLEET_CGROUPS" ]; then echo "$BASHPID" > "$(cgroup "$1")/cgroup.procs"; fi
}

# make_node I SEEDS
make_node() {
    local i=$1
    mkdir "$FLEET_STATE/n$i"
    if [ -n "$FLEET_CGROUPS" ]; then make_cgroup "$i"; fi
    if [ -n "$FLEET_COUNTERS" ]; then make_volume "$i"; fi
    plug_in "$i"
    cat > "$FLEET_STATE/n$i/node.toml" <<END
[node]
data_dir = "data"
# All nodes would choose the same CPUs.
pin = false
[admin]
bind = "$(admin "$i")"
key_file = "$FLEET_STATE/secret"
[cluster]
bind = "$NETWORK.$i:$CLUSTER_PORT"
seeds = [$2]
secret_file = "$FLEET_STATE/secret"
${FLEET_ZONES:+zone = \"z$(zone "$i")\"}
[auth.anonymous]
loopback_only = false
[[listener]]
protocol = "tcp"
bind = "$NETWORK.$i:1883"
auth = ["anonymous"]
END
}

make_front_end() { printf '[roles]\n%s = false\n%s = false\n%s = false\n' inbox retain session_dict >> "$FLEET_STATE/n$1/node.toml"; }

launch() {
    local dir=$FLEET_STATE/n$1 preload=()
    [[ -d $dir && ! -e $dir/pid ]] || fail "node $1 runs already, or has not joined"
    if [ -e "$dir/hinder" ]; then preload=("LD_PRELOAD=$FLEET_STATE/hinder.so" "HINDER_SYNC_MS=$FLEET_SYNC"); fi
    # Each of these programs becomes the next one: the process id is the broker's.
    (cd "$dir" && confine "$1" && exec ip netns exec "$(space "$1")" setsid env -u BIFRO_BINARIES -u BIFRO_BENCH "${preload[@]}" \
        "$BINARIES/bifro-uring" --cores "$FLEET_SHARDS" --config node.toml >> "../../node-$1.log" 2>&1 < /dev/null) &
    echo $! > "$dir/pid"
    disown
}

# blackholes COMMAND SIDE...: between these nodes and all others, in both directions. All nodes are changed at the
# same time, because a cut that grows route by route is another failure: nodes relay messages around it.
blackholes() {
    local verb=$1 side=" ${*:2} " all one other pids=()
    all=$(nodes)
    for one in $all; do
        for other in $all; do
            if [[ $side == *" $one "* && $side != *" $other "* || $side != *" $one "* && $side == *" $other "* ]]; then
                echo "route $verb $NETWORK.$other/32"
            fi
        done | ip -n "$(space "$one")" -batch - &
        pids+=($!)
    done
    for one in "${pids[@]}"; do wait "$one"; done
}

# The leaderships of each node that answers, and a line "moving" for each whose replicas are on their way.
placement() {
    local i
    for i in $(nodes); do
        if [ ! -e "$FLEET_STATE/n$i/pid" ]; then continue; fi
        { metrics "$i" || true; } |
            awk '/^bifro_ranges_led[ {]/ { print } /^bifro_ranges_moving[ {]/ && $NF > 0 { print "moving" }'
    done
}

is_balanced() {
    local before
    (($(date +%s) - $(stat -c %Y "$FLEET_STATE/changed") >= BALANCED_AFTER_S)) || return 1
    before=$(placement)
    sleep "$STILL_S"
    [[ $before != *moving* && $before == "$(placement)" ]]
}

# The term of each range of sessions, as far as the nodes answer.
read_terms() {
    ask range list --kind inbox 2> /dev/null |
        awk '/^inbox:/ { print $1, $3; found = 1 } END { exit !found }' > "$FLEET_STATE/terms.new"
}

# Prints the most elections that a range has had since the last call. Each election begins a term.
count_elections() {
    await "the list of ranges" read_terms
    touch "$FLEET_STATE/terms"
    awk '$1 in term && $2 - term[$1] > most { most = $2 - term[$1] } { term[$1] = $2 } END { print most + 0 }' \
        "$FLEET_STATE/terms" "$FLEET_STATE/terms.new"
    mv "$FLEET_STATE/terms.new" "$FLEET_STATE/terms"
}

count_checkpoints() {
    local i
    for i in $(nodes); do
        if [ -e "$FLEET_STATE/n$i/pid" ]; then metric "$i" bifro_kv_checkpoints_total; fi
    done
}

makes_no_checkpoints() { [ "$(count_checkpoints)" = "$(sleep 2; count_checkpoints)" ]; }

# A round begins every minute, but quiet ranges skip it.
await_checkpoints() {
    local deadline=$((SECONDS + 65))
    while ((SECONDS < deadline)) && makes_no_checkpoints; do :; done
    await "the end of the checkpoints" makes_no_checkpoints
}

ranges() { api 10 ranges; }
note_commits() { ranges | jq -e '[.ranges[] | {(.range): .committed}] | add' > "$FLEET_STATE/commits"; }

# Whether node I has replicas, none is moving, and all have applied what was committed at `note_commits`.
has_caught_up() {
    # The list of ranges takes CPU time from the nodes, and a share of the links.
    sleep 1
    [[ $(metric "$1" bifro_ranges_held) -gt 0 && $(placement) != *moving* ]] &&
        ranges | jq -en --slurpfile commits "$FLEET_STATE/commits" 'input | all(.ranges[] | select(.kind == "inbox");
            $commits[0][.range] as $commit | .voters + .learners - [.replicas[] | select(.applied >= $commit).node] == [])' > /dev/null
}

metric() { metrics "$1" | awk -v name="$2" '$1 == name { print $2 }'; }
has_routes() { is_ready "$1" && [ "$(metric "$1" bifro_routes_unknown)" = 0 ]; }

report_front_end() {
    awk -v node="$1" -v routes="$(metric "$1" bifro_routes)" '/^VmRSS:/ {
        printf "front end %d: %d MiB resident with %d routes, %d B for each\n", node, $2 / 1024, routes, $2 * 1024 / routes
    }' "/proc/$(pid "$1")/status"
}

# Prints what has moved since the last call: replicas that are on a new node now, and the snapshots that it took.
report_moves() {
    local now=$FLEET_STATE/moves.new before=$FLEET_STATE/moves i
    {
        ask range list --kind inbox |
            awk -F '[ ,]+' '/^inbox:/ { for (i = 2; i <= NF; i++) if ($i ~ /^n[0-9]+$/) print "replicas", $1 $i, 1 }'
        echo "snapshots all $(cat "$FLEET_STATE"/../node-*.log | grep -c 'a snapshot was installed')"
        for i in $(nodes); do
            if [ -e "$FLEET_STATE/n$i/pid" ]; then echo "bytes $(pid "$i") $(metric "$i" bifro_moved_bytes_total)"; fi
        done
    } | sort -u > "$now"
    if [ -e "$before" ]; then
        awk 'NR == FNR { old[$1, $2] = $3; next } { new[$1] += $3 - old[$1, $2] } END {
            printf "%d replicas are on a new node; %d snapshots, %.1f MiB\n", new["replicas"], new["snapshots"], new["bytes"] / 2^20
        }' "$before" "$now"
    fi
    mv "$now" "$before"
}

# drain I [OPTION]
drain() {
    BIFROCTL_KEY=$(key) hub timeout --foreground "$WAIT_MAX_S" "$BINARIES/bifroctl" node drain \
        --url "$(admin "$1")" "${@:2}" >> "$FLEET_STATE/../node-$1.log" 2>&1
}

# drive EVENT NODE...: the generator calls this. All nodes are hit first, and then waited for.
drive() {
    local event=$1 i
    shift
    case $event in
        balance) await "the balancer" is_balanced; report_moves; return ;;
        elections) count_elections; return ;;
        checkpoints) await_checkpoints; return ;;
        counters) print_counters; return ;;
        bandwidth) set_bandwidth "$1"; return ;;
        pause | suspend) stand_still "$event" "$@"; return ;;
        catch-up | fill) await "the list of ranges" note_commits ;;
        sick) begin_fault "$@"; return ;;
        flap | overload) start_job fault "$event" "$@"; return ;;
        cure) cure "$@"; return ;;
        cut) blackholes 'replace blackhole' "$@" ;;
        heal) blackholes 'flush type blackhole exact' "$@" ;;
    esac
    for i; do
        case $event in
            kill) signal KILL "$i" ;;
            stop) signal TERM "$i" ;;
            freeze) signal STOP "$i" ;;
            thaw) signal CONT "$i" ;;
            start | join | catch-up | fill) launch "$i" ;;
            front) make_front_end "$i"; launch "$i" ;;
            drain) drain "$i" --no-wait ;;
        esac
    done
    for i; do
        case $event in
            kill | stop) await "the end of node $i" has_ended "$i"; rm "$FLEET_STATE/n$i/pid" ;;
            start | join | thaw | heal) await "node $i" is_ready "$i" ;;
            catch-up | fill) await "node $i" is_ready "$i"; await "the replicas of node $i" has_caught_up "$i" ;;
            front) await "the routes of node $i" has_routes "$i"; report_front_end "$i" ;;
            drain) drain "$i" ;;
        esac
    done
    if [ "$event" = drain ]; then report_moves; fi
    touch "$FLEET_STATE/changed"
}

note_event() { echo "$(date +%s) $*" >> "$FLEET_STATE/events"; }

clean_up() {
    local i
    trap '' INT TERM
    # `timeout` passes the signal on to the generator and its driver.
    if [ -n "$GENERATOR" ] && kill "$GENERATOR" 2> /dev/null; then wait "$GENERATOR" || true; fi
    for i in fault states delay; do end_job "$i" || true; done
    for i in $(nodes); do
        if [ -e "$FLEET_STATE/n$i/pid" ] && ! has_ended "$i"; then drive kill "$i"; fi
    done
    for i in $(nodes); do remove_volume "$i" || true; done
    for i in $(nodes) 0 router; do ip netns del "$(space "$i")" 2> /dev/null || true; done
    if [ -n "$FLEET_CGROUPS" ]; then
        for i in $(nodes); do await "the last thread of node $i" remove_cgroup "$i"; done
    fi
    rm -rf "$FLEET_STATE"
}

# found COUNT EVENT...: starts the first COUNT nodes, and prepares those that join later.
found() {
    local count=$1 seeds='' i joining
    shift
    head -c 32 /dev/urandom | base64 > "$FLEET_STATE/secret"
    make_network
    for i in $(seq "$count"); do seeds+="${seeds:+, }\"$NETWORK.$i:$CLUSTER_PORT\""; done
    joining=$(printf '%s\n' "$@" | sed -En 's/^(join|fill|front|sick:newcomer):([0-9,]*)$/\2/p' | tr , ' ')
    for i in $(seq "$count") $joining; do make_node "$i" "$seeds"; done
    if [ -n "$FLEET_FRONT_FIRST" ]; then make_front_end 1; fi
    if [ -n "$FLEET_BANDWIDTH$FLEET_COUNTERS" ]; then set_bandwidth "${FLEET_BANDWIDTH:-0}"; fi
    prepare_faults "$@"
    # shellcheck disable=SC2046 # One word for each node.
    drive start $(seq "$count")
    note_event founding
    start_job states watch_states
}

main() {
    local devices=10000 count=3 fault=120 minutes=60 out=$ROOT/target/fleet events=() targets=() maintenance=() status=0 i
    export FLEET_SHARDS=1 FLEET_ZONES='' FLEET_DELAY='' FLEET_FRONT_FIRST='' FLEET_CPU='' FLEET_CGROUPS=''
    export FLEET_BANDWIDTH='' FLEET_SYNC='' FLEET_COUNTERS=''
    while (($#)); do
        case $1 in
            --devices) devices=${2:?}; shift ;;
            --nodes) count=${2:?}; shift ;;
            --shards) FLEET_SHARDS=${2:?}; shift ;;
            --zones) FLEET_ZONES=${2:?}; shift ;;
            --delay) FLEET_DELAY=${2:?}; shift ;;
            --bandwidth) FLEET_BANDWIDTH=${2:?}; shift ;;
            --sync) FLEET_SYNC=${2:?}; shift ;;
            --counters) FLEET_COUNTERS=yes ;;
            --front-first) FLEET_FRONT_FIRST=yes ;;
            --maintenance) maintenance=("$1") ;;
            --cpu) FLEET_CPU=${2:?}; shift ;;
            --fault) fault=${2:?}; shift ;;
            --minutes) minutes=${2:?}; shift ;;
            --out) out=${2:?}; shift ;;
            --) shift; break ;;
            -*) usage ;;
            sick:* | flap:*) check_fault "$1"; events+=("$1" "cure:${1#*:}") ;;
            pause:* | suspend:*) check_fault "$1"; events+=("$1") ;;
            overload) events+=("$1" "cure:$1") ;;
            *) events+=("$1") ;;
        esac
        shift
    done
    ((${#events[@]} > 0 || count >= 3)) || fail "with fewer than three nodes, name the events"
    if ((${#events[@]} == 0 && ${#maintenance[@]} > 0)); then
        for i in $(seq 2 "$count"); do events+=("stop:$i" "start:$i"); done
        # A node that has just started leads nothing, so its drain would be too easy.
        events+=("join:$((count + 1))" balance drain:3 stop:3 balance)
    elif ((${#events[@]} == 0)); then
        # The victims take turns, since devices do not go back. After `balance` a victim leads ranges again.
        events=(balance kill:3 start:3 balance freeze:2 thaw:2 balance cut:3 heal:3 balance stop:2 start:2 balance
            "join:$((count + 1))" balance drain:3)
    fi
    [[ -x $BINARIES/bifro-uring && -x $BINARIES/bifroctl && -x $BENCH ]] || fail "build first: cargo build --release -p bifro-uring -p bifro-bench"
    [ "$(id -u)" -eq 0 ] || fail "network namespaces need root"
    hash ip curl jq || fail "install iproute2, curl and jq"
    [[ $FLEET_BANDWIDTH$FLEET_SYNC${FLEET_DELAY/./} =~ ^[0-9]*$ ]] || fail "--bandwidth and --sync take whole numbers, and --delay a number"
    [ -z "$FLEET_DELAY$FLEET_SYNC" ] || "$ROOT/scripts/require.sh" cc || fail "--delay and --sync: install a C compiler"
    if [[ -n $FLEET_CPU || ${events[*]} =~ :cpu=|overload ]]; then
        [[ $FLEET_CPU =~ ^([1-9][0-9]*)?$ ]] || fail "--cpu takes a percentage of one core, such as 25"
        # The driver runs under `ip netns exec`, which mounts another /sys. It finds the cgroups through this process.
        FLEET_CGROUPS=/proc/$$/root$(find_cgroups)
    fi
    mkdir -p "$out"
    out=$(realpath "$out")
    rm -f "$out"/node-*.log "$out"/{states,overload}.log "$out"/fleet.{json,html}
    FLEET_STATE=$(mktemp -d "$out/fleet-XXXXXX")
    export FLEET_STATE
    GENERATOR=
    trap clean_up EXIT
    trap 'exit 130' INT TERM
    found "$count" "${events[@]}"
    for i in $(seq "$count"); do targets+=(--target "$NETWORK.$i:1883" --target-pid "$(pid "$i")"); done
    # In the background, because the shell takes no signal while it waits for a command.
    BIFRO_BINARIES=$BINARIES timeout "${minutes}m" ip netns exec "$(space 0)" "$BENCH" fleet --devices "$devices" "${targets[@]}" \
        --driver "$SELF" --elections --fault "$fault" --json "$out/fleet.json" --html "$out/fleet.html" \
        ${FLEET_COUNTERS:+--counters} "${maintenance[@]}" "$@" "${events[@]}" &
    GENERATOR=$!
    wait "$GENERATOR" || status=$?
    GENERATOR=
    if ((status == 124)); then fail "broken off after $minutes minutes"; fi
    if [ -e "$out/fleet.html" ]; then echo "plots: $out/fleet.html"; fi
    return "$status"
}

if [ -n "${FLEET_STATE:-}" ]; then
    if [[ $1 != elections && $1 != counters ]]; then note_event "$@"; fi
    drive "$@"
else
    main "$@"
fi
