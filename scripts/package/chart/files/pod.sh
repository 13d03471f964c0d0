#!/bin/sh
# The probes and hooks of a pod that need more than one HTTP request.
set -eu

readonly CONFIG=/etc/bifro-uring/config VOLUME=/var/lib/bifro-uring
# Tells a drain by the hook, which ends at the next start, from one by an operator, which lasts.
readonly DRAINED=$VOLUME/drained-by-hook

checksum() { cat "$CONFIG/acl.conf" /etc/bifro-uring/secrets/*/* 2>/dev/null | sha256sum; }

# Whether a range would lose its majority without this pod. Nothing is held when the release is being uninstalled.
is_needed() {
    getent hosts "$(cut -d . -f 2- "$CONFIG/last-pod")" >/dev/null && bifroctl health >/dev/null || return 1
    bifroctl node can-stop && return 1
    [ $? -eq 1 ]
}

case $1 in
    started)
        bifroctl health
        # Undraining needs a node that has read its data. Until then this probe fails and is repeated.
        if [ -e "$DRAINED" ]; then
            bifroctl node undrain
            rm "$DRAINED"
        fi
        ;;
    ready-in-order)
        # OrderedReady creates a pod once those before it are ready, but they need it for a majority.
        # So until the last pod exists, alive counts as ready.
        bifroctl health --ready || { ! getent hosts "$(cat "$CONFIG/last-pod")" && bifroctl health; }
        ;;
    stop) # DELAY_SECONDS [DRAIN_SECONDS]
        sleep "$2"
        deadline=$(($(date +%s) + $(cat "$CONFIG/wait-seconds")))
        while [ "$(date +%s)" -lt "$deadline" ] && is_needed; do sleep 2; done
        if [ $# -gt 2 ] && bifroctl health --ready; then
            touch "$DRAINED"
            sync "$VOLUME"
            timeout "$3" bifroctl node drain
        fi
        ;;
    reload-on-change)
        # The kubelet updates mounted files without a signal. LOCK holds the broker's process id.
        trap 'exit 0' TERM
        loaded=$(checksum)
        while sleep 5; do
            current=$(checksum)
            [ "$current" != "$loaded" ] || continue
            if bifroctl health >/dev/null && kill -HUP "$(cat "$VOLUME/data/LOCK")"; then
                echo "mounted files have changed: asked the broker to reload"
                loaded=$current
            fi
        done
        ;;
esac
