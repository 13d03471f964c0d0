#!/usr/bin/env bash
# Sends numbered messages through three Kafka brokers and back, and kills the topic's leader in the middle.
# Each number must reach Kafka and return, in order. It needs kcat, mosquitto's clients, Java and 2 GB of memory.
#
#   BIFRO_BINARIES   the directory of bifro-uring (default: target/release)
#   BIFRO_PORT       the first of eight free ports on 127.0.0.1 (default: 29400)
set -euo pipefail
cd "$(dirname "$0")/.."

readonly COUNT=2000 HOST=127.0.0.1 PORT=${BIFRO_PORT:-29400}
readonly SERVERS=$HOST:$((PORT + 1)),$HOST:$((PORT + 2)),$HOST:$((PORT + 3))
broker=$(realpath "${BIFRO_BINARIES:-target/release}/bifro-uring")
java=(java -Xmx384m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$(scripts/kafka.sh)/*")
mqtt=(-h "$HOST" -p "$PORT" -q 1)
dir=$(mktemp -d)
cd "$dir"
trap 'jobs -p | xargs -r kill -9 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT

# await WHAT COMMAND...
await() {
    local end=$((SECONDS + 180))
    until "${@:2}" >/dev/null 2>&1; do
        if ((SECONDS > end)); then
            tail -n 20 ./*.log
            echo "FAILED: waited in vain until $1" >&2
            exit 1
        fi
        sleep 0.5
    done
}

start_kafka() {
    cat >"$1.properties" <<SETTINGS
process.roles=broker,controller
node.id=$1
log.dirs=kafka-$1
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://$HOST:$((PORT + $1)),CONTROLLER://$HOST:$((PORT + 3 + $1))
controller.quorum.voters=1@$HOST:$((PORT + 4)),2@$HOST:$((PORT + 5)),3@$HOST:$((PORT + 6))
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=1
log.cleaner.dedupe.buffer.size=2097152
SETTINGS
    "${java[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAw -c "$1.properties"
    exec "${java[@]}" kafka.Kafka "$1.properties"
}

# check FILE: a number may come again, but its first copy must be in order.
check() {
    awk '!seen[$0]++' "$1" | diff <(seq $COUNT) - | head
    echo "$1: all $COUNT in order, $(($(wc -l <"$1") - COUNT)) repeated"
}

pids=()
for id in 1 2 3; do
    start_kafka $id >"kafka-$id.log" 2>&1 &
    pids[id]=$!
done
for id in 1 2 3; do
    await "Kafka $id is ready" grep 'Kafka Server started' "kafka-$id.log"
done

cat >node.toml <<SETTINGS
node = { data_dir = "data", pin = false }
admin = { bind = "$HOST:$((PORT + 7))" }
listener = [{ protocol = "tcp", bind = "$HOST:$PORT", auth = ["anonymous"] }]

[[connector]]
name = "numbers"
kind = "kafka"
url = "kafka://$SERVERS"
filters = ["out"]
incoming = ["numbers"]
compression = "lz4"
SETTINGS
"$broker" --cores 1 --config node.toml >broker.log 2>&1 &
subscribe=(mosquitto_sub "${mqtt[@]}" -c -i reader -t kafka/numbers)
await "the broker is ready" "${subscribe[@]}" -E
"${subscribe[@]}" >returned &
mosquitto_pub "${mqtt[@]}" -t out -m 1
await "the first message returns" grep -x 1 returned

leader=$(kcat -b "$SERVERS" -L -t numbers | sed -n 's/.*partition 0, leader \([1-3]\).*/\1/p')
for number in $(seq 2 $COUNT); do
    echo "$number"
    ((number != COUNT / 4)) || kill -9 "${pids[leader]}"
    sleep 0.01
done | mosquitto_pub "${mqtt[@]}" -t out -l
await "the last message returns" grep -x $COUNT returned

echo "killed Kafka $leader, the leader"
timeout 60 kcat -b "$SERVERS" -C -e -q -t numbers >written
check written
check returned
