# shellcheck shell=bash
# Sourced by the packaging scripts. Installs missing tools, all prebuilt: with apt-get (root or sudo), or into the
# user's cache.

readonly TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/tools
PATH=$PATH:/usr/sbin:$TOOLS/helm/bin:$TOOLS/prometheus/usr/bin

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

apt_get() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    [ "$(id -u)" -eq 0 ] || as_root=(sudo "${as_root[@]}")
    "${as_root[@]}" apt-get -qq "$@" >&2
}

install_packages() {
    command -v apt-get >/dev/null || fail "install these first: $*"
    echo "installing $*" >&2
    apt_get update
    apt_get install -y --no-install-recommends "$@"
}

# need COMMAND [PACKAGE...]
need() {
    command -v "$1" >/dev/null && return
    [ $# -eq 1 ] || shift
    install_packages "$@"
}

need_helm() {
    command -v helm >/dev/null && return
    command -v micromamba >/dev/null || fail "install helm first, or micromamba to have it fetched"
    micromamba create --quiet --yes --prefix "$TOOLS/helm" --channel conda-forge kubernetes-helm >&2
}

# Unpacked, because installing the package would start a server.
need_prometheus() {
    command -v promtool >/dev/null && command -v prometheus >/dev/null && return
    local packages=(prometheus) package
    apt_get update
    # A package of its own from Debian 13 on.
    if apt-cache depends prometheus | grep promtool >/dev/null; then packages+=(promtool); fi
    mkdir -p "$TOOLS/prometheus"
    (cd "$TOOLS/prometheus" && apt-get -qq download "${packages[@]}")
    for package in "$TOOLS"/prometheus/*.deb; do
        dpkg-deb --extract "$package" "$TOOLS/prometheus"
        rm "$package"
    done
}

# use_python REQUIREMENT...: puts a virtual environment with these first on PATH.
use_python() {
    local venv
    scripts/require.sh python3 || exit 1
    venv=$TOOLS/python-$(sha256sum <<<"$(python3 --version) $*" | cut -c 1-12)
    if [ ! -e "$venv/complete" ] || [ ! -x "$venv/bin/python3" ]; then
        python3 -m venv --clear "$venv"
        "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --only-binary :all: "$@" >&2
        touch "$venv/complete"
    fi
    PATH=$venv/bin:$PATH
}

use_test_python() { use_python PyYAML==6.0.5 paho-mqtt==2.2.0 mypy==2.5.0; }
