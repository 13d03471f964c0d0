#!/bin/sh
# Installs this archive into /usr/local, or upgrades what is there, and starts the service.
# With --remove it uninstalls. Configuration and data are always kept.
set -eu
umask 022
cd "$(dirname "$0")"

readonly NAME=bifro-uring PREFIX=/usr/local
readonly MANIFEST=$PREFIX/lib/$NAME.files CONFIG=/etc/$NAME/node.toml DATA=/var/lib/$NAME
PATH=$PATH:/usr/sbin

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

has_systemd() { [ -d /run/systemd/system ]; }

# Runs a copy of the new program, because the service's user may be unable to read this directory.
accepts_its_files() {
    candidate=$PREFIX/bin/$NAME.new
    install -D -m 755 bin/$NAME $candidate
    accepted=true
    systemd-run --quiet --wait --pipe --collect --uid $NAME --property EnvironmentFile=-/etc/default/$NAME \
        $candidate --config $CONFIG --check-config </dev/null >/dev/null || accepted=false
    rm $candidate
    $accepted
}

copy_files() {
    find bin lib share -type f | while read -r file; do
        case $file in bin/*) mode=755 ;; *) mode=644 ;; esac
        # By way of a rename, so that a full disk leaves the old file whole.
        install -D -m $mode "$file" "$PREFIX/$file.new"
        mv "$PREFIX/$file.new" "$PREFIX/$file"
    done
    if [ -e $MANIFEST ]; then
        while read -r file; do [ -e "$file" ] || rm -f "$PREFIX/$file"; done <$MANIFEST
    fi
    find bin lib share -type f >$MANIFEST
}

install_all() {
    [ ! -e /usr/bin/$NAME ] || fail "/usr/bin/$NAME exists: remove its package first"
    bin/$NAME --version || fail "the programs do not run on this machine; nothing was changed"
    if [ -e $MANIFEST ]; then upgrade=true; else upgrade=false; fi
    getent passwd $NAME >/dev/null || useradd --system --user-group --home-dir $DATA --shell /usr/sbin/nologin $NAME
    [ -d $DATA ] || install -d -o $NAME -g $NAME -m 750 $DATA
    [ -e $CONFIG ] || install -D -m 644 etc/node.toml $CONFIG
    # This comes first. Otherwise the next crash or reboot would start a program that refuses the files.
    if $upgrade && has_systemd && systemctl --quiet is-active $NAME && ! accepts_its_files; then
        fail "the new program refuses the configuration, so nothing was changed. Correct it, and run this again"
    fi
    copy_files
    if has_systemd; then
        systemctl daemon-reload
        if $upgrade; then systemctl try-restart $NAME; else systemctl enable --now $NAME; fi
        echo "Installed. The configuration is $CONFIG; see systemctl status $NAME."
    else
        echo "Installed. Without systemd, run as the user $NAME: $PREFIX/bin/$NAME --config $CONFIG"
    fi
}

remove_all() {
    [ -e $MANIFEST ] || fail "nothing is installed: there is no $MANIFEST"
    if has_systemd; then systemctl disable --now $NAME $NAME-backup.timer; fi
    while read -r file; do rm -f "$PREFIX/$file"; done <$MANIFEST
    rm $MANIFEST
    [ ! -d $PREFIX/share/doc/$NAME ] || find $PREFIX/share/doc/$NAME -type d -empty -delete
    if has_systemd; then systemctl daemon-reload; fi
    echo "Removed. Keeping $CONFIG and the data in $DATA."
}

case $* in
    "") action=install_all ;;
    --remove) action=remove_all ;;
    *) fail "usage: install.sh [--remove]" ;;
esac
[ "$(id -u)" -eq 0 ] || fail "run this as root; the programs in bin/ also work without being installed"
$action
