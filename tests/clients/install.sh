#!/usr/bin/env bash
# Installs a kit, which is pinned libraries with their adapters built, and prints its directory.
#
#   tests/clients/install.sh paho1|paho2|node|go|telegraf|java|tahu|mosquitto|linters|openapi
#
# Kits are in the user's cache, named by a hash of their pins. Compilers and interpreters must be there. Other
# missing programs come by apt-get (root or sudo).
set -euo pipefail
cd "$(dirname "$0")"

readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/clients
readonly REQUIRE=../../scripts/require.sh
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

# fetch_once FUNCTION PINS [TEXT]: sets $kit, and has the function fill it unless it has done so for these pins and text.
fetch_once() {
    kit=$CACHE/$name-$(cat "$2" - <<<"${3:-}" | sha256sum | cut -c 1-12)
    [ ! -e "$kit/complete" ] || return 0
    rm -rf "$kit"
    mkdir "$kit"
    "$1" "$2"
    touch "$kit/complete"
}

fetch_python() {
    python3 -m venv "$kit/venv"
    "$kit/venv/bin/pip" install --quiet --disable-pip-version-check --use-pep517 --target "$kit" --requirement "$1"
    # Without it the kit is tied to no interpreter's path.
    rm -r "$kit/venv"
}

# Compiled modules load only in the release of Python that they were fetched for.
python_kit() {
    "$REQUIRE" python3
    fetch_once fetch_python "$1" "$(python3 -c 'import sys; print(sys.implementation.cache_tag)')"
}

fetch_node() {
    cp adapters/node/package.json "$1" "$kit"
    npm ci --prefix "$kit" --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error
}

# The pins are arguments of `go install`. Their tags leave out all plugins that the suite does not need.
fetch_telegraf() {
    GOBIN=$kit CGO_ENABLED=0 xargs --arg-file "$1" go install -ldflags=-w
}

fetch_java() {
    "$REQUIRE" mvn
    cp "$1" "$kit"
    mvn --batch-mode --quiet --file "$kit/pom.xml" -DoutputDirectory="$kit/lib" \
        org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies
}

install_kit() {
    case $name in
        paho1 | paho2) python_kit "adapters/python/$name.txt" ;;
        node)
            "$REQUIRE" node
            fetch_once fetch_node adapters/node/package-lock.json
            # Node.js looks for packages beside the file that imports them.
            cp adapters/node/*.js adapters/node/tsconfig.json "$kit"
            ;;
        go)
            "$REQUIRE" go
            kit=$CACHE/go
            CGO_ENABLED=0 go build -C adapters/go -buildvcs=false -o "$kit/adapter"
            ;;
        telegraf)
            need mosquitto_pub mosquitto-clients
            "$REQUIRE" go
            fetch_once fetch_telegraf adapters/telegraf.txt
            ;;
        java | tahu)
            "$REQUIRE" java javac
            fetch_once fetch_java "adapters/$name/pom.xml"
            javac -Xlint:all -Werror --release 25 -cp "$kit/lib/*" -d "$kit/classes" "adapters/$name"/*.java
            ;;
        mosquitto)
            need mosquitto_pub mosquitto-clients
            need mosquitto mosquitto
            kit=$(dirname "$(command -v mosquitto)")
            ;;
        openapi) python_kit ../openapi/requirements.txt ;;
        linters)
            need shellcheck shellcheck
            python_kit linters.txt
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
