#!/usr/bin/env bash
# Checks that each type of metric that Eclipse Tahu sends arrives with its name and value. It installs Tahu.
#
#   BIFRO_BINARIES   the directory of bifro-uring and bifroctl (default: target/release)
#   BIFRO_PORT       the first of two free ports on 127.0.0.1 (default: 29430)
set -euo pipefail
cd "$(dirname "$0")/.."

readonly PORT=${BIFRO_PORT:-29430}
PATH=$(realpath "${BIFRO_BINARIES:-target/release}"):$PATH
kit=$(tests/clients/install.sh tahu)
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill || true; wait; rm -rf "$work"' EXIT
cd "$work"

# wait_for COMMAND...
wait_for() {
    for _ in $(seq 100); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.1
    done
    "$@"
}

cat >node.toml <<TOML
node = { data_dir = "data", pin = false }
admin = { bind = "127.0.0.1:$((PORT + 1))" }
listener = [{ protocol = "tcp", bind = "127.0.0.1:$PORT", auth = ["anonymous"] }]

[[connector]]
name = "plant"
kind = "local"
filters = ["spBv1.0/#"]
decode = "sparkplug"
topic = "metrics"
body = '[\${item.name},\${item.value}]'
TOML
bifro-uring --config node.toml --cores 2 2>broker.log &
wait_for grep -w ready broker.log
bifroctl sub --port "$PORT" -t metrics --verbose >arrived 2>sub.log &
wait_for test -s sub.log
java -cp "$kit/classes:$kit/lib/*" Edge "tcp://127.0.0.1:$PORT" | sed -n 's/^\[/metrics [/p' >expected
wait_for diff expected arrived
echo "$(wc -l <arrived) metrics have arrived with their names and values"
