#!/usr/bin/env bash
# Fetches Apache Kafka for the tests of the Kafka connector, and prints the directory of its jars. It needs Maven.
set -euo pipefail

readonly VERSION=4.4.0 SLF4J_VERSION=2.0.20
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/bifro-uring/kafka

dependency() {
    echo "<dependency><groupId>$1</groupId><artifactId>$2</artifactId><version>$3</version></dependency>"
}

if [ ! -e "$CACHE/libs/kafka_2.13-$VERSION.jar" ]; then
    "$(dirname "$0")/require.sh" mvn
    rm -rf "$CACHE"
    mkdir -p "$CACHE"
    cat >"$CACHE/pom.xml" <<POM
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>bifro-uring</groupId>
  <artifactId>kafka</artifactId>
  <version>0</version>
  <dependencies>
    $(dependency org.apache.kafka kafka_2.13 $VERSION)
    $(dependency org.slf4j slf4j-api $SLF4J_VERSION)
    $(dependency org.slf4j slf4j-simple $SLF4J_VERSION)
  </dependencies>
</project>
POM
    mvn --batch-mode --quiet --file "$CACHE/pom.xml" -DoutputDirectory="$CACHE/partial" \
        org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies >&2
    # The tests never see half of the jars.
    mv "$CACHE/partial" "$CACHE/libs"
fi
echo "$CACHE/libs"
