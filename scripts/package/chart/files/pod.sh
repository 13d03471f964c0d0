#!/bin/sh
# A pod's command, and its probes and hooks that need more than one HTTP request.
#
# A pod cannot tell a restart from its removal: `kubectl scale` changes no file, and the kubelet updates files late.
# So the preStop hook looks at the other pods, through DNS, and does what is safe in both cases.
set -eu

readonly CONFIG=/etc/bifro-uring/config VOLUME=/var/lib/bifro-uring
# Tells a drain by the hook, which ends at the next start, from one by an operator, which lasts.
readonly DRAINED=$VOLUME/drained-by-hook
# How long DNS may return an old answer. CoreDNS usually caches for 30 s.
readonly DNS_LAG_S=35

# Local requests for these commands need no key, and one from `extraEnv` may lack the right to drain.
unset BIFROCTL_KEY

POD=$(uname -n)
HEADLESS=$(cut -d . -f 2- "$CONFIG/last-pod")
readonly POD HEADLESS NAME="${POD%-*}" ORDINAL="${POD##*-}"

checksum() { cat "$CONFIG/acl.conf" /etc/bifro-uring/secrets/*/* 2>/dev/null | sha256sum; }
now() { date +%s; }
host_of() { echo "$NAME-$1.$HEADLESS"; }
addresses() { getent hosts "$1" | cut -d ' ' -f 1; }
lower_pods() { for ordinal in $(seq 0 $((ORDINAL - 1))); do host_of "$ordinal"; done; }

# Only a node that is among its own seeds proposes a new cluster. That is left to pod 0, so added pods can only join.
# The other seeds still vote, so pod 0 does not found a second cluster when it has lost its volume.
seeds() {
    count=$(cat "$CONFIG/seed-count")
    for ordinal in 0 1 2 3 4; do
        [ "$ordinal" -eq 0 ] || [ "$ordinal" -ne "$ORDINAL" ] || continue
        host=$(host_of "$ordinal")
        # `kubectl scale` may have added pods that the chart has not counted.
        if [ "$ordinal" -lt "$count" ] || { [ "$ordinal" -lt 3 ] && getent hosts "$host" >/dev/null; }; then
            printf '"%s:7946",' "$host"
        fi
    done
}

# The one pod that is late may be the only one that still has its volume. This key is not in node.toml, because an
# image of 0.4 would refuse it.
wait_for_all_seeds() {
    if ! grep -q '^wait_for_all_seeds' "$CONFIG/node.toml" &&
        bifro-uring --config "$CONFIG/node.toml" --print-config | grep -q '^wait_for_all_seeds'; then
        export BIFRO_CLUSTER__WAIT_FOR_ALL_SEEDS="${BIFRO_CLUSTER__WAIT_FOR_ALL_SEEDS:-true}"
    fi
}

# Sets `staying` to the addresses of the pods that are ready and not terminating, and `higher` to those of all pods with
# a higher ordinal. Fails if the release is being uninstalled.
look_at_pods() {
    for pause in 0 1 2; do
        sleep "$pause"
        all=$(addresses "$HEADLESS")
        [ -n "$all" ] || continue
        staying=$(addresses "$NAME-ready.${HEADLESS#*.}")
        others=$(echo "$POD_IP" && for host in $(lower_pods); do addresses "$host"; done)
        higher=$(echo "$all" | grep -vxF "$others")
        return 0
    done
    return 1
}

stays() { [ -n "$1" ] && echo "$staying" | grep -qxF "$1"; }

is_running() {
    case $1 in *:*) set -- "[$1]" ;; esac
    bifroctl health --admin "$1:9091" >/dev/null 2>&1
}

# Scaling down removes the highest pods. OrderedReady does so only while the other pods are ready.
may_be_scaled_away() {
    [ "$ORDINAL" -gt 0 ] || return 1
    for address in $higher; do ! stays "$address" || return 1; done
    [ "$(cat "$CONFIG/policy")" = OrderedReady ] || return 0
    for host in $(lower_pods); do stays "$(addresses "$host")" || return 1; done
}

# `can-stop` reserves nothing, so pods that terminate together take turns. Pod 0 is first, because it comes back, and
# may have to take the others' replicas. The others follow from the highest down.
has_turn() {
    [ "$ORDINAL" -gt 0 ] || return 0
    for address in $(addresses "$(host_of 0)") $higher; do
        stays "$address" || ! is_running "$address" || return 1
    done
}

# Whether a range would lose its majority without this pod.
is_needed() {
    bifroctl node can-stop && return 1
    [ $? -eq 1 ]
}

# With fewer than three replicas a pod is always needed, so waiting for other pods is useless.
has_few_replicas() {
    ranges=$(bifroctl range list --kind inbox) && ! echo "$ranges" | grep -qE 'n[0-9]+,n[0-9]+,n[0-9]+'
}

drain() { # SECONDS
    touch "$DRAINED" && sync "$VOLUME" && timeout "$1" bifroctl node drain
}

# For the highest pod that still runs: makes the ranges independent of it.
shrink_cluster() { # SECONDS_AS_HIGHEST SECONDS_LEFT
    gone=$(bifroctl cluster | sed -nE 's/^(n[0-9]+) +[^ ]+ +(left|dead|evicted|unseen) .*/\1/p')
    # If all lower pods work, the nodes that are gone belonged to higher pods, or to lost volumes.
    for host in $(lower_pods); do bifroctl health --ready --admin "$host:9091" >/dev/null || return 0; done
    if [ -n "$gone" ]; then
        # They may only be restarting. If they return later all the same, they join again.
        [ "$1" -ge "$(cat "$CONFIG/absent-seconds")" ] || return 0
        for node in $gone; do bifroctl node remove "$node"; done
    elif [ "$ORDINAL" -eq 1 ]; then
        # One of three replicas can stop, but one of two cannot.
        drain "$2"
    fi
}

# Returns when this pod can stop. Fails if the time for that is over.
hold() {
    begin=$(now) limit=$(cat "$CONFIG/wait-seconds") highest_since=$(now)
    if has_few_replicas; then limit=0; fi
    while bifroctl health >/dev/null && look_at_pods; do
        waited=$(($(now) - begin))
        # An answer that does not show this pod as terminating is too old to show the others.
        if ! stays "$POD_IP" || [ "$waited" -ge "$DNS_LAG_S" ]; then
            if has_turn && ! is_needed; then return 0; fi
            if may_be_scaled_away; then limit=$(cat "$CONFIG/scale-seconds"); fi
            [ "$limit" -gt 0 ] || return 0
            [ "$waited" -lt "$limit" ] || return 1
            if may_be_scaled_away && has_turn; then
                shrink_cluster $(($(now) - highest_since)) $((limit - waited))
            else
                highest_since=$(now)
            fi
        fi
        sleep 1
    done
}

case $1 in
    run)
        # Seeds from `config` or `extraEnv` are left as they are.
        if [ -e "$CONFIG/seed-count" ]; then
            export BIFRO_CLUSTER__SEEDS="${BIFRO_CLUSTER__SEEDS:-[$(seeds)]}"
            wait_for_all_seeds
        fi
        exec bifro-uring --config "$CONFIG/node.toml"
        ;;
    check)
        # Secrets are not read, because they may be created later, with the release.
        bifro-uring --config "$CONFIG/node.toml" --print-config >/dev/null
        [ ! -e "$CONFIG/acl.conf" ] || env -i PATH="$PATH" BIFRO_ACL__FILE="$CONFIG/acl.conf" bifro-uring --check-config
        ;;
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
        hold && is_safe=true || is_safe=false
        if [ $# -gt 2 ] && bifroctl health --ready; then
            drain "$3"
        elif ! $is_safe; then
            echo "$POD may still be needed after shutdown.waitSeconds: keep its volume, and start it again" >&2
            exit 1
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
