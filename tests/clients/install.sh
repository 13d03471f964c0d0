#!/usr/bin/env bash
# Installs a kit, which is pinned libraries with their adapters built, and prints its directory.
#
#   tests/clients/install.sh paho1|paho2|node|go|telegraf|java|tahu|mosquitto|linters|openapi
#
# Kits are in the user's cache, named by a hash of their pins. Missing programs come by apt-get (root or sudo).
set -euo pipefail
cd "$(dirname "$0")"

readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/clients
PATH=$PATH:/usr/sbin

install_packages() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    [ "$(id -u)" -eq 0 ] || as_root=(sudo "${as_root[@]}")
    "${as_root[@]}" apt-get update -qq
    "${as_root[@]}" apt-get install -y -qq --no-install-recommends "$@"
}

# need COMMAND PACKAGE...
need() {
    command -v "$1" >/dev/null || install_packages "${@:2}"
}

# fetch_once FUNCTION PINS [KIT]: sets $kit, and has the function fill it unless it has done so for these pins.
fetch_once() {
    kit=$CACHE/${3:-$name}-$(sha256sum <"$2" | cut -c 1-12)
    [ ! -e "$kit/complete" ] || return 0
    rm -rf "$kit"
    mkdir "$kit"
    "$1" "$2"
    touch "$kit/complete"
}

fetch_python() {
    python3 -c 'import ensurepip, venv' 2>/dev/null || install_packages python3 python3-venv
    python3 -m venv "$kit/venv"
    "$kit/venv/bin/pip" install --quiet --disable-pip-version-check --use-pep517 --target "$kit" --requirement "$1"
    # Without it the kit is tied to no interpreter.
    rm -r "$kit/venv"
}

fetch_node() {
    cp adapters/node/package.json "$1" "$kit"
    npm ci --prefix "$kit" --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error
}

# Debian 12's Go is too old for the libraries, and too old to switch by itself; but a toolchain is a module.
fetch_go() {
    local toolchain
    need go golang-go ca-certificates
    toolchain=golang.org/toolchain@v0.0.1-go$(sed -n 's/^go //p' "$1").linux-$(go env GOARCH)
    (cd "$kit" && go mod download "$toolchain")
    cp -r --no-preserve=mode "$(go env GOMODCACHE)/$toolchain" "$kit/go"
    chmod -R +x "$kit/go/bin" "$kit/go/pkg/tool"
}

# The pins are arguments of `go install`. Their tags leave out all plugins that the suite does not need.
fetch_telegraf() {
    GOBIN=$kit CGO_ENABLED=0 xargs --arg-file "$1" "$GOROOT/bin/go" install -ldflags=-w
}

fetch_java() {
    need mvn maven
    cp "$1" "$kit"
    mvn --batch-mode --quiet --file "$kit/pom.xml" -DoutputDirectory="$kit/lib" \
        org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies
}

install_kit() {
    case $name in
        paho1 | paho2) fetch_once fetch_python "adapters/python/$name.txt" ;;
        node)
            need npm nodejs npm
            fetch_once fetch_node adapters/node/package-lock.json
            # Node.js looks for packages beside the file that imports them.
            cp adapters/node/*.js adapters/node/tsconfig.json "$kit"
            ;;
        go)
            fetch_once fetch_go adapters/go/go.mod
            GOROOT=$kit/go CGO_ENABLED=0 "$kit/go/bin/go" build -C adapters/go -buildvcs=false -o "$kit/adapter"
            ;;
        telegraf)
            need mosquitto_pub mosquitto-clients
            fetch_once fetch_go adapters/go/go.mod go
            GOROOT=$kit/go fetch_once fetch_telegraf adapters/telegraf.txt
            ;;
        java | tahu)
            need javac default-jdk-headless
            fetch_once fetch_java "adapters/$name/pom.xml"
            javac -Xlint:all -Werror --release 17 -cp "$kit/lib/*" -d "$kit/classes" "adapters/$name"/*.java
            ;;
        mosquitto)
            need mosquitto_pub mosquitto-clients
            need mosquitto mosquitto
            kit=$(dirname "$(command -v mosquitto)")
            ;;
        openapi) fetch_once fetch_python ../openapi/requirements.txt ;;
        linters)
            need shellcheck shellcheck
            fetch_once fetch_python linters.txt
            ;;
        *)
            echo "no such kit: $name"
            exit 2
            ;;
    esac
}

readonly name=${1:?name a kit}
mkdir -p "$CACHE"
{
    flock 9
    install_kit >&2 9>&-
} 9>"$CACHE/lock"
echo "$kit"
