#!/bin/sh
# A pod's command, probes and hook. `bifroctl pod` does the work.
set -eu

# A key from `extraEnv` may lack the right to drain. The commands use the node's own key, or need none before 0.6.
unset BIFROCTL_KEY
if bifroctl help pod >/dev/null 2>&1; then exec bifroctl pod "$@"; fi

# The image of 0.4 lacks that command. It can be restarted and upgraded, but not scaled down.
readonly CONFIG=/etc/bifro-uring/config/node.toml LIVE=/etc/bifro-uring/live
checksum() { cat $LIVE/acl.conf /etc/bifro-uring/secrets/*/* 2>/dev/null | sha256sum; }
# Nor can it combine "users" with "configured".
combined=$(awk '/^\[\[listener/ { n++ } /^auth = \["users", "configured"\]/ { print n - 1 }' $CONFIG)
for index in $combined; do
    env | grep -q "^BIFRO_LISTENER__${index}__AUTH=" || export "BIFRO_LISTENER__${index}__AUTH=[\"configured\"]"
done
case $1 in
    run)
        shift
        for seed in $(seq 0 $((${POD_SEEDS:-0} - 1))); do
            [ "$seed" -eq 0 ] || { [ "$seed" -lt "$(cat $LIVE/replicas)" ] && [ "$seed" != "${POD_NAME##*-}" ]; } || continue
            seeds="${seeds:-}\"${POD_NAME%-*}-$seed.$POD_DOMAIN:7946\","
        done
        [ -z "${seeds:-}" ] || export BIFRO_CLUSTER__SEEDS="${BIFRO_CLUSTER__SEEDS:-[$seeds]}"
        exec bifro-uring --config $CONFIG "$@"
        ;;
    check) bifro-uring --config $CONFIG --print-config >/dev/null ;;
    started | ready-in-order) bifroctl health ;;
    stop)
        sleep "${2#*=}"
        while [ "$(cat $LIVE/replicas)" -ge 3 ] && getent hosts "$POD_DOMAIN" && bifroctl health; do
            if bifroctl node can-stop --reserve; then break; fi
            sleep 2
        done
        ;;
    watch)
        loaded=$(checksum)
        while sleep 5; do
            current=$(checksum)
            [ "$current" != "$loaded" ] && bifroctl health && kill -HUP "$(cat /var/lib/bifro-uring/data/LOCK)" && loaded=$current
        done
        ;;
esac
