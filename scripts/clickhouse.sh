#!/usr/bin/env bash
# Runs the ClickHouse recipe of docs/connectors.md. It needs clickhouse-server, curl and mosquitto_pub.
#
#   BIFRO_BINARIES   the directory of bifro-uring and bifroctl (default: target/release)
#   BIFRO_PORT       the first of three free ports on 127.0.0.1 (default: 29420)
set -euo pipefail
cd "$(dirname "$0")/.."

readonly MQTT_PORT=${BIFRO_PORT:-29420}
readonly HTTP_PORT=$((MQTT_PORT + 1))
export BIFROCTL_URL=127.0.0.1:$((MQTT_PORT + 2))
PATH=$(realpath "${BIFRO_BINARIES:-target/release}"):$PATH:/usr/sbin
section=$(sed -n '/^### ClickHouse/,/^## /p' docs/connectors.md)
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill || true; wait; rm -rf "$work"' EXIT
cd "$work"

block() { awk -v opening="\`\`\`$1" '/^```/ { inside = $0 == opening; next } inside' <<<"$section"; }
sql() { curl -fsS --noproxy '*' -m 10 "http://127.0.0.1:$HTTP_PORT/" --data-binary "$1"; }
letters() { bifroctl queue messages clickhouse --dead | grep -c json.temperature; }

# expect PATTERN COMMAND...: waits until the command prints a line that matches.
expect() {
    for _ in $(seq 120); do
        output=$("${@:2}" 2>&1) && grep -m 1 -e "$1" <<<"$output" && return
        sleep 0.5
    done
    tail ./*.log
    echo "FAILED: ${*:2} has printed: $output" >&2
    return 1
}

cat >clickhouse.xml <<XML
<yandex>
  <logger><level>warning</level><console>1</console></logger>
  <listen_host>127.0.0.1</listen_host> <http_port>$HTTP_PORT</http_port>
  <path>$work/clickhouse/</path> <mark_cache_size>10000000</mark_cache_size> <timezone>UTC</timezone>
  <profiles><default/></profiles> <quotas><default/></quotas>
  <users><default>
    <password/> <networks><ip>127.0.0.1</ip></networks> <profile>default</profile> <quota>default</quota>
  </default></users>
</yandex>
XML
cat >node.toml <<TOML
node = { data_dir = "data", pin = false }
admin = { bind = "$BIFROCTL_URL" }
listener = [{ protocol = "tcp", bind = "127.0.0.1:$MQTT_PORT", auth = ["anonymous"] }]
$(block toml | sed "s/:8123/:$HTTP_PORT/")
TOML
clickhouse-server --config-file="$work/clickhouse.xml" >clickhouse.log 2>&1 &
bifro-uring --cores 1 --config node.toml >broker.log 2>&1 &
expect '^[0-9]' sql 'SELECT version()'
expect running bifroctl connector list

printf '{"temperature": %s}\n' $(seq 500) '"unavailable"' null '"501"' $(seq 502 1000) |
    mosquitto_pub -h 127.0.0.1 -p "$MQTT_PORT" -q 1 -t 'sensors/a"b' -l
expect "exist" bifroctl connector list
sql "$(block sql)"
expect '^1000,500500,"a""b",1$' sql \
    'SELECT count(), sum(celsius), any(device), min(time) > now() - 600 FROM readings FINAL FORMAT CSV'
expect '^2$' letters
echo "passed: 1000 rows and 2 dead letters"
