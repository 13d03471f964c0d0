#!/usr/bin/env bash
# Builds packages and uses them: install, start, messages with mosquitto's clients, upgrade, removal. Needs root.
#
#   scripts/package/test.sh [deb] [tar] [image] [source]
#
# The .deb and the archive each get a fresh Debian that boots systemd in a container. BIFRO_BINARIES is passed on to
# package.sh. `source` tests the image of the Dockerfile, whose build takes a quarter of an hour.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/package/tools.sh

readonly NAME=bifro-uring CONFIG=/etc/bifro-uring/node.toml
readonly NAMESPACE=bifro-$$ OUTSIDE=bifro-$$-outside ADDRESS=10.79.0.2

# With storage of its own, apart from the user's containers.
podman() {
    command podman --root "$work/storage" --runroot "$work/run" --tmpdir "$work/tmp" --storage-driver vfs \
        --runtime runc --cgroup-manager cgroupfs --events-backend none "$@"
}

# Podman's default limits may be above ours. The relative cgroup keeps the container within the caller's.
start_container() {
    podman run --detach --name node --network "ns:/run/netns/$NAMESPACE" --cgroup-parent bifro-test \
        --ulimit "nofile=$(ulimit -Hn)" --ulimit nproc=4096 --log-driver k8s-file "$@" >/dev/null
}

remove_container() { podman rm --force --time 0 --ignore node >/dev/null; }
inside() { podman exec node "$@"; }
logged() { [[ $(podman logs node 2>&1) = *"$1"* ]]; }
property() { inside systemctl show --value --property "$1" $NAME; }
step() { echo "$kind: $*"; }
expect() { [ "$2" = "$1" ] || fail "line ${BASH_LINENO[0]}: expected \"$1\", got \"$2\""; }
refuse() { if "$@" >/dev/null 2>&1; then fail "line ${BASH_LINENO[0]}: should have failed: $*"; fi; }

eventually() {
    local deadline=$((SECONDS + 60))
    while [ $SECONDS -lt $deadline ]; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 1
    done
    fail "line ${BASH_LINENO[0]}: keeps failing: $*"
}

clean_up() {
    if [ "$1" -ne 0 ] && podman container exists node; then
        podman logs --tail 20 node || true
        inside journalctl --no-pager --lines 30 --unit $NAME 2>/dev/null || true
    fi
    remove_container
    ip netns delete $NAMESPACE || true
    ip netns delete $OUTSIDE || true
    rm -rf --one-file-system "$work"
}

make_network() {
    ip netns add $NAMESPACE
    ip netns add $OUTSIDE
    ip -n $OUTSIDE link add eth0 up type veth peer name eth0 netns $NAMESPACE
    ip -n $OUTSIDE address add 10.79.0.1/24 dev eth0
    ip -n $NAMESPACE address add $ADDRESS/24 dev eth0
    ip -n $NAMESPACE link set eth0 up
    ip -n $NAMESPACE link set lo up
}

# mqtt pub|sub ARGUMENT...: from outside for the image; the service admits local clients only.
mqtt() {
    local from=$NAMESPACE host=127.0.0.1
    if [[ $kind = image || $kind = source ]]; then from=$OUTSIDE host=$ADDRESS; fi
    ip netns exec $from timeout 20 "mosquitto_$1" -h $host -q 1 "${@:2}"
}

# leave_data WORD: a queued and a retained message, for `find_data WORD`.
leave_data() {
    mqtt sub -i "$1" -c -t "queued/$1" -E
    mqtt pub -t "queued/$1" -m "$1"
    mqtt pub -t "retained/$1" -m "$1" -r
}

find_data() {
    expect "$1" "$(mqtt sub -i "$1" -c -t "queued/$1" -C 1)"
    expect "$1" "$(mqtt sub -t "retained/$1" -C 1)"
}

# io_uring or epoll, by the descriptors of the process.
back_end() { if [[ $(inside ls -l "/proc/$1/fd") = *io_uring* ]]; then echo io_uring; else echo epoll; fi; }

boot() {
    local tree=$TOOLS/bookworm.tar
    if [ ! -e "$tree" ]; then
        mmdebstrap --quiet --variant=apt --include=systemd,dbus,passwd bookworm "$work/debian.tar"
        install -Dm644 "$work/debian.tar" "$tree"
    fi
    mkdir "$work/$kind"
    tar -C "$work/$kind" -xf "$tree"
    # Without SYS_ADMIN systemd would skip the unit's sandbox. The only seccomp filter is to be the unit's.
    start_container --systemd always --cgroupns private --cap-add SYS_ADMIN,SYS_PTRACE \
        --security-opt seccomp=unconfined --volume "$work/packages:/packages:ro" \
        --rootfs "$work/$kind" /lib/systemd/systemd
    eventually inside systemctl is-active multi-user.target
}

# install_KIND REVISION
install_deb() { inside sh -c "apt-get install -y -qq --reinstall /packages/*-$1_*.deb" >"$work/said"; }
remove_deb() { inside apt-get remove -y -qq $NAME >/dev/null; }
install_tar() { inside sh -c "tar -C /opt -xf /packages/*.tar.gz && /opt/$NAME-*/install.sh" >"$work/said" 2>&1; }
remove_tar() { inside sh -c "/opt/$NAME-*/install.sh --remove" >/dev/null; }

test_unit() {
    local pid
    pid=$(property MainPID)
    step "runs on $(back_end "$pid"), as its own user, in the sandbox"
    expect $NAME "$(inside stat -c %U "/proc/$pid")"
    inside grep -q '^Seccomp:.2' "/proc/$pid/status"
    refuse inside touch "/proc/$pid/root/etc/written"

    step "a bad reload fails and changes nothing; a good one takes effect"
    inside sh -c "printf '[tenant_defaults]\nmqtt_31_enabled = 7\n' >>$CONFIG"
    refuse inside systemctl reload $NAME
    mqtt pub -V 31 -t test -n
    inside sed -i 's/= 7$/= false/' $CONFIG
    inside systemctl reload $NAME
    eventually inside journalctl --unit $NAME --grep 'reload done'
    refuse mqtt pub -V 31 -t test -n
    expect "$pid" "$(property MainPID)"

    step "restarts after SIGKILL, with the variables in /etc/default"
    leave_data kill
    inside sh -c "echo BIFRO_NODE__IO=epoll >/etc/default/$NAME && kill -KILL $pid"
    eventually inside bifroctl health --ready
    find_data kill
    expect epoll "$(back_end "$(property MainPID)")"
    inside rm /etc/default/$NAME
}

test_chores() {
    local pid
    step "an upgrade leaves a node running whose files it refuses; the journal shows errors by priority"
    pid=$(property MainPID)
    inside sh -c "echo 'corse = 1' >>$CONFIG"
    "install_$kind" 1 || [ "$kind" = tar ]
    grep -q corse "$work/said"
    expect "$pid" "$(property MainPID)"
    refuse inside systemctl reload $NAME
    eventually inside journalctl --unit $NAME --priority err --grep 'reload refused'
    refuse inside journalctl --unit $NAME --priority warning --grep 'reload done$'
    inside sed -i /corse/d $CONFIG

    step "doctor checks the installed node, whether it runs or not"
    inside bifroctl doctor | grep "ok .* $CONFIG" >/dev/null
    inside systemctl stop $NAME
    inside bifroctl doctor >/dev/null

    step "root salvages damaged data, and the service starts with it"
    inside sh -ec "for file in /var/lib/$NAME/wal/*.raftlog; do
        dd if=/dev/urandom of=\$file bs=64 count=1 seek=4 conv=notrunc status=none; done"
    refuse inside systemctl start $NAME
    inside journalctl --unit $NAME --priority err --grep=--salvage >/dev/null
    inside $NAME --config $CONFIG --salvage | grep 'the rest is saved' >/dev/null
    expect "" "$(inside find /var/lib/$NAME ! -user $NAME)"
    inside systemctl start $NAME

    step "the timer's backup brings back what is lost"
    leave_data backup
    inside systemctl enable --quiet --now $NAME-backup.timer
    inside systemctl start $NAME-backup
    inside sh -ec "systemctl stop $NAME; rm -r /var/lib/$NAME/*; systemctl start $NAME"
    inside bifroctl restore /var/lib/$NAME-backups >/dev/null
    find_data backup
}

test_service() {
    local pid
    boot
    step "installs, starts and delivers"
    "install_$kind" 1
    expect "active enabled" "$(property ActiveState) $(property UnitFileState)"
    leave_data first
    find_data first
    test_unit
    test_chores

    step "an upgrade restarts the service, and keeps data and configuration"
    leave_data upgrade
    pid=$(property MainPID)
    "install_$kind" 2
    refuse inside test -e "/proc/$pid"
    find_data upgrade
    inside grep -q mqtt_31_enabled $CONFIG

    step "removal stops the service, and keeps data and configuration"
    leave_data removal
    "remove_$kind"
    refuse mqtt pub -t test -n
    expect "" "$(inside find /usr -name '*bifro*')"
    "install_$kind" 2
    find_data removal
    inside grep -q mqtt_31_enabled $CONFIG
}

test_tar() { test_service; }

test_deb() {
    BIFRO_REVISION=2 scripts/package.sh deb >/dev/null
    test_service
    step "a purge keeps the data"
    leave_data purge
    inside apt-get purge -y -qq $NAME >/dev/null
    refuse inside test -e $CONFIG
    install_deb 1
    find_data purge

    step "a refused configuration fails the upgrade, and the service keeps the earlier program"
    inside sh -ec "cp -p $CONFIG $CONFIG.good; echo 'unknown = 1' >>$CONFIG"
    refuse install_deb 2
    inside mv $CONFIG.good $CONFIG
    inside systemctl restart $NAME
    expect /usr/lib/$NAME.earlier "$(inside readlink "/proc/$(property MainPID)/exe")"
    inside dpkg --configure $NAME >/dev/null
    expect /usr/bin/$NAME "$(inside readlink "/proc/$(property MainPID)/exe")"

    step "a disabled service stays off at an upgrade"
    inside systemctl disable --quiet --now $NAME
    install_deb 2
    expect "inactive disabled" "$(property ActiveState) $(property UnitFileState)"
}

# Loads the image anew and runs it, with the runtime's default seccomp profile.
run_image() {
    remove_container
    podman rmi --all >/dev/null
    podman load --quiet --input "$work"/packages/*-image-*.tar >/dev/null
    start_container --read-only --read-only-tmpfs=false --cap-drop ALL "$@" "$(podman images --quiet)"
}

serve_image() {
    run_image "$@"
    eventually podman healthcheck run node
}

test_image() {
    local open=(--env BIFRO_AUTH__ANONYMOUS__LOOPBACK_ONLY=false) data=(--volume "data:/var/lib/$NAME")
    serve_image
    step "runs on $(back_end 1), not as root; refuses clients and says how to admit them"
    expect 1883 "$(inside id -u)"
    refuse mqtt pub -t test -n
    eventually logged BIFRO_AUTH__PASSWORD_FILE__PATH

    step "has the commands of the chart's hooks"
    inside sh -ec 'getent hosts localhost; timeout 5 sleep 0; sync /etc; cat /etc/group | sha256sum' >/dev/null

    step "delivers, exits with 0 on SIGTERM, and keeps the data when container and image are replaced"
    serve_image "${open[@]}" "${data[@]}"
    leave_data replaced
    podman stop --time 40 node >/dev/null
    expect 0 "$(podman wait node)"
    serve_image "${open[@]}" "${data[@]}"
    find_data replaced

    step "runs with an arbitrary user id and a memory limit"
    serve_image "${open[@]}" --user 1000650000:0 --memory 256m
    leave_data user
    find_data user

    step "exits with 1 on a volume that it cannot write, and names it"
    mkdir "$work/owned-by-root"
    run_image --volume "$work/owned-by-root:/var/lib/$NAME"
    eventually logged "/var/lib/$NAME cannot be written"
    expect 1 "$(podman wait node)"
}

# Needs no registry: the bases come from mmdebstrap, and the builder has this machine's Rust and crates.
test_source() {
    local buildah=(buildah --root "$work/build" --runroot "$work/build-run" --storage-driver vfs) base container
    local rust cargo=${CARGO_HOME:-$HOME/.cargo} tag=localhost/$NAME:source
    rust=$(rustc --print sysroot)
    need buildah buildah uidmap
    for base in base:passwd builder:gcc,libc6-dev,ca-certificates,git; do
        mmdebstrap --quiet --variant=essential --include="${base#*:}" bookworm "$work/base.tar"
        container=$("${buildah[@]}" from scratch)
        "${buildah[@]}" add --quiet "$container" "$work/base.tar" /
        "${buildah[@]}" config --env "PATH=$rust/bin:/usr/sbin:/usr/bin" --env "CARGO_HOME=$cargo" \
            --env CARGO_NET_OFFLINE=true "$container"
        "${buildah[@]}" commit --quiet --rm "$container" "localhost/${base%:*}" >/dev/null
    done
    step "builds from the sources"
    cargo fetch --quiet --locked
    TMPDIR=$work "${buildah[@]}" build --quiet --format docker --isolation chroot --pull=never --tag $tag \
        --volume "$rust:$rust:ro" --volume "$cargo:$cargo" --file scripts/package/image/Dockerfile \
        --build-arg BASE=localhost/base --build-arg BUILDER=localhost/builder . >/dev/null
    mkdir -p "$work/packages"
    rm -f "$work"/packages/*-image-*.tar
    "${buildah[@]}" push --quiet $tag "docker-archive:$work/packages/source-image-built.tar:$tag"
    test_image
}

[ $# -gt 0 ] || set -- deb tar image
for kind; do [[ $kind =~ ^(deb|tar|image|source)$ ]] || fail "usage: test.sh [deb] [tar] [image] [source]"; done
[ "$(id -u)" -eq 0 ] || fail "containers need root"
type -P podman >/dev/null || install_packages podman
need runc
need mmdebstrap
need ip iproute2
need mosquitto_pub mosquitto-clients
# The nodes see their data below /var/lib, and refuse it in memory, where /tmp may be.
work=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
trap 'clean_up $?' EXIT
export BIFRO_PACKAGES=$work/packages BIFRO_REVISION=1
make_network
for kind; do
    [ "$kind" = source ] || scripts/package.sh "$kind" >/dev/null
    "test_$kind"
    remove_container
    step ok
done
