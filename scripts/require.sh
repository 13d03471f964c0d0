#!/usr/bin/env bash
# Fails unless these programs are on PATH, in the project's versions or newer. Debian's packages of them are too old.
#
#   scripts/require.sh cc|go|java|javac|mvn|node|python3...
set -euo pipefail

status=0

# check NAME OLDEST COMMAND...: the first number that the command prints, outside of colour codes, is the version.
check() {
    local found
    found=$("${@:3}" 2>/dev/null | grep -oP '(?<![[\d])\d+(\.\d+)*' | sed -n 1p) || found=
    printf '%s\n' "$2" "${found:-0}" | sort --version-sort --check=quiet && return
    echo "Install $1 $2 or newer: \`$3\` on PATH is ${found:-missing or broken}." >&2
    status=1
}

for program; do
    case $program in
        cc) check GCC 16 cc -dumpversion ;;
        go) check Go 1.27 go version ;;
        java) check Java 25 java --version ;;
        javac) check JDK 25 javac --version ;;
        mvn) check Maven 3.10 mvn --batch-mode --version ;;
        node) check Node.js 26 node --version ;;
        python3) check Python 3.15 python3 --version ;;
        *)
            echo "no version is known for $program" >&2
            exit 2
            ;;
    esac
done
exit "$status"
