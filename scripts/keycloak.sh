#!/usr/bin/env bash
# Fetches Keycloak for the tests of tokens and sign-ins. It needs Maven and Java.
#
#   scripts/keycloak.sh        fetches it, and prints its directory
#   scripts/keycloak.sh PORT   also runs it on 127.0.0.1, with an empty database in memory, and the login admin/admin
set -euo pipefail

readonly VERSION=26.7.3
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/keycloak

# These options make it start with little CPU time.
export JAVA_OPTS='-Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData'

if [ ! -e "$CACHE/ready-$VERSION" ]; then
    "$(dirname "$0")/require.sh" java mvn
    rm -rf "$CACHE"
    mkdir -p "$CACHE"
    (cd "$CACHE" && mvn --batch-mode --quiet -DoutputDirectory=. -Dmdep.stripVersion \
        -Dartifact="org.keycloak:keycloak-quarkus-dist:$VERSION:tar.gz" \
        org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy >&2)
    tar --extract --file "$CACHE/keycloak-quarkus-dist.tar.gz" --directory "$CACHE" --strip-components 1
    rm "$CACHE/keycloak-quarkus-dist.tar.gz"
    # Otherwise each start would repeat this step.
    "$CACHE/bin/kc.sh" build --db dev-mem >&2
    touch "$CACHE/ready-$VERSION"
fi

if [ $# -eq 0 ]; then
    echo "$CACHE"
    exit
fi
export KC_BOOTSTRAP_ADMIN_USERNAME=admin KC_BOOTSTRAP_ADMIN_PASSWORD=admin
exec "$CACHE/bin/kc.sh" start --optimized --cache local --hostname-strict false \
    --http-enabled true --http-host 127.0.0.1 --http-port "$1"
