# shellcheck shell=bash
# The network and the disks of scripts/fleet.sh, which sources this file.
#
#   generator ── bridge ── eth0 [node] eth1 ── router ── eth1 [other nodes]
#                                                └─ delay.c
# Each node has its address on both interfaces. Only the traffic between nodes is limited, delayed and counted.

readonly ROUTER=$NETWORK.253 CLIENTS=$NETWORK.254
# The routing table that leads through the delay.
readonly DELAYED=100
# A full link drops the packets that would wait for longer.
readonly LINK_QUEUE_MS=50
# The rate of a link without --bandwidth.
readonly UNLIMITED_MBIT=100000
readonly VOLUME_SIZE=32G

router() { ip netns exec "$(space router)" "$@"; }
zone() { echo $((($1 - 1) % FLEET_ZONES + 1)); }
are_apart() { [[ -n $FLEET_DELAY && ( -z $FLEET_ZONES || $(zone "$1") != "$(zone "$2")" ) ]]; }

make_network() {
    ip netns add "$(space 0)"
    hub ip link add hub up type bridge
    hub ip addr add "$CLIENTS/24" dev hub
    ip netns add "$(space router)"
    router sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.{all,default}.rp_filter=0
    if [ -z "$FLEET_DELAY" ]; then return; fi
    cc -std=c23 -O2 -o "$FLEET_STATE/delay" "$ROOT/scripts/fleet/delay.c"
    router ip tuntap add delay mode tun vnet_hdr
    router ip addr add "$ROUTER/32" dev delay
    router ip link set delay txqueuelen 10000 up
    router ip route add default dev delay table "$DELAYED"
    # A wait for a CPU would add to the delay, so it goes first.
    start_job delay router chrt --fifo 1 "$FLEET_STATE/delay" delay "$(jq -n "$FLEET_DELAY * 1000 | round")"
}

plug_in() {
    local i=$1 other
    ip netns add "$(space "$i")"
    hub ip link add "node$i" master hub up type veth peer name eth0 netns "$(space "$i")"
    router ip link add "node$i" up type veth peer name eth1 netns "$(space "$i")"
    router ip addr add "$ROUTER" peer "$NETWORK.$i" dev "node$i"
    ip -n "$(space "$i")" -batch - <<END
link set lo up
link set eth0 up
link set eth1 up
addr add $NETWORK.$i peer $CLIENTS dev eth0
addr add $NETWORK.$i peer $ROUTER dev eth1
route add $NETWORK.0/24 via $ROUTER
END
    for other in $(nodes); do
        if ((other != i)) && are_apart "$i" "$other"; then
            router ip rule add iif "node$i" to "$NETWORK.$other" table "$DELAYED"
            router ip rule add iif "node$other" to "$NETWORK.$i" table "$DELAYED"
        fi
    done
}

# set_bandwidth MBIT: for each node, in each direction. 0 lifts the limit.
set_bandwidth() {
    local i mbit=$(($1 > 0 ? $1 : UNLIMITED_MBIT))
    # The bucket holds two milliseconds, and at least two packets.
    local limit=(root handle 1: tbf rate "${mbit}mbit" burst $((mbit * 250 + 3200)) latency "${LINK_QUEUE_MS}ms")
    for i in $(nodes); do
        tc -n "$(space "$i")" qdisc replace dev eth1 "${limit[@]}"
        router tc qdisc replace dev "node$i" "${limit[@]}"
    done
    echo "$mbit" > "$FLEET_STATE/bandwidth"
}

# A file system for the data of node I. Only a block device tells what is really written: the counter of a process takes
# a whole large page for each small write. Syncs end at the device, so that their time comes from --sync.
make_volume() {
    local dir=$FLEET_STATE/n$1
    truncate -s "$VOLUME_SIZE" "$dir/volume"
    mkfs.ext4 -q -E lazy_journal_init=1 "$dir/volume"
    mkdir "$dir/data"
    mount -o loop,nobarrier,noinit_itable "$dir/volume" "$dir/data"
    rmdir "$dir/data/lost+found"
}

remove_volume() { ! mountpoint -q "$FLEET_STATE/n$1/data" || umount --lazy "$FLEET_STATE/n$1/data"; }

# passed_bytes NAMESPACE DEVICE. Unlike the device, its queue counts the header of each datagram in a batch.
passed_bytes() { tc -n "$(space "$1")" -s qdisc show dev "$2" | awk '$1 == "Sent" { print $2; exit }'; }

written_bytes() {
    local data=$FLEET_STATE/n$1/data sectors
    sync --file-system "$data"
    read -r _ _ _ _ _ _ sectors _ < "/sys/dev/block/$(mountpoint -d "$data")/stat"
    echo $((sectors * 512))
}

# The answer to `bifro-bench fleet --counters`.
print_counters() {
    local i
    for i in $(nodes); do
        echo "{\"sent\": $(passed_bytes "$i" eth1), \"received\": $(passed_bytes router "node$i"), \"written\": $(written_bytes "$i")}"
    done | jq -cs "{mbit_per_s: $(cat "$FLEET_STATE/bandwidth"), nodes: .}"
}
