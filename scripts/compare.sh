#!/usr/bin/env bash
# Compares this broker with Debian's mosquitto, with FlashMQ if that is in PATH, and with a loop that only copies, side
# by side on this machine (bench/compare.toml). Arguments go to `bifro-bench compare`, for example:
#   scripts/compare.sh --tls --only pair-q0-w100 --json result.json
#   scripts/compare.sh --config bench/durable.toml      persistent sessions, on one node and on three
#   scripts/compare.sh --config bench/devices.toml      what devices do all day, on 1 and 3 nodes with 1 and 16 shards
#   scripts/compare.sh --config bench/devices.toml --only boot --setups old:3x4,3x4,mosquitto --old PROGRAM
#   scripts/compare.sh --help                           the other files and options
#
# BIFRO_BINARIES names a directory with binaries that are built already. Then nothing is built or installed.
set -euo pipefail
cd "$(dirname "$0")/.."

as_root() {
    if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo -E "$@"; fi
}

# Debian starts the service of a package it installs. A policy that forbids it, for the time of the installation, leaves
# services that already run alone; a policy that somebody else has set stays.
install_mosquitto() {
    local policy=/usr/sbin/policy-rc.d
    if [ ! -e "$policy" ]; then
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
        as_root chmod 755 "$policy"
        trap 'as_root rm -f /usr/sbin/policy-rc.d' EXIT
    fi
    export DEBIAN_FRONTEND=noninteractive
    as_root apt-get update -qq
    as_root apt-get install -y -qq --no-install-recommends mosquitto
}

if [ -z "${BIFRO_BINARIES:-}" ]; then
    [ -x /usr/sbin/mosquitto ] || install_mosquitto
    cargo build --release --locked --quiet -p bifro-uring -p bifro-bench -p bifro-limit
fi
"${BIFRO_BINARIES:-${CARGO_TARGET_DIR:-target}/release}/bifro-bench" compare "$@"
