#!/usr/bin/env bash
# Everything a change must pass, on a bare Debian with rustup's toolchain. Installs what it needs: packages by apt-get (root or
# sudo, only those that are missing), Python and JavaScript clients into the checkout (.venv, tests/js/node_modules), those of
# tests/clients and their linters into the user's cache.
#
#   scripts/ci.sh             everything
#   scripts/ci.sh quick       format, clippy and the tests that start no broker
#   scripts/ci.sh STEP...     only these steps: see the list at the end; tools are installed first
#
# BIFRO_FUZZ_SECONDS (default 60) is how long each fuzzer runs, BIFRO_SOAK_MINUTES how long brokers are restarted under load.
#
# CARGO_TARGET_DIR (default: target) is where it builds. Half of the time goes into dependencies, which seldom change: a directory that outlives
# the checkout saves it.
#
# BIFRO_CI_SECONDS: after how long whoever runs this ends it. A step that may take longer than what is left is not begun, and named at the end.
#
# Every step runs even if one before it failed; the exit code says whether all passed.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
export CARGO_TERM_COLOR=never
export RUST_BACKTRACE=1
# Nothing is built twice from the same directory, and a panic names its line without them.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0

readonly PAHO_VERSION=2.2.0
# If more tests fail, none is run again.
readonly RETRIED_MAX=5

failed=()
left_out=()
retried=()
summary=()

# Whether a step would end in time on a slow machine. The tests and the quick clients run in any case.
has_time_for() {
    local seconds
    case $1 in
        test | clients-quick) return 0 ;;
        instructions) seconds=2700 ;; # a release build
        *) seconds=900 ;;
    esac
    [ -z "${BIFRO_CI_SECONDS:-}" ] || [ $((SECONDS + seconds)) -le "$BIFRO_CI_SECONDS" ]
}

# step NAME COMMAND...: runs a command under a heading and takes its time.
step() {
    local name=$1 begin=$SECONDS outcome=ok
    shift
    if ! has_time_for "$name"; then
        left_out+=("$name")
        return
    fi
    printf '\n=== %s: %s\n' "$name" "$*"
    if ! "$@"; then
        outcome=FAILED
        failed+=("$name")
    fi
    summary+=("$(printf '%-13s %-7s %4d s' "$name" "$outcome" $((SECONDS - begin)))")
}

as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo -E "$@"
    else
        echo "neither root nor sudo: cannot run $*" >&2
        return 1
    fi
}

# Packages for the commands that are missing, in one go.
install_packages() {
    local missing=()
    { command -v cc && command -v make; } >/dev/null || missing+=(build-essential)
    command -v mosquitto_pub >/dev/null || missing+=(mosquitto-clients)
    command -v mosquitto_passwd >/dev/null || missing+=(mosquitto)
    command -v openssl >/dev/null || missing+=(openssl)
    command -v strace >/dev/null || missing+=(strace)
    compgen -G '/usr/lib/*/faketime' >/dev/null || missing+=(libfaketime)
    command -v valgrind >/dev/null || missing+=(valgrind)
    command -v npm >/dev/null || missing+=(nodejs npm)
    command -v mkfs.ext4 >/dev/null || missing+=(e2fsprogs)
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3 python3-venv)
    [ ${#missing[@]} -eq 0 ] && return 0
    export DEBIAN_FRONTEND=noninteractive
    as_root apt-get update -qq && as_root apt-get install -y -qq --no-install-recommends "${missing[@]}"
}

install_python_client() {
    [ -x .venv/bin/python ] || python3 -m venv .venv || return 1
    .venv/bin/python -c "
import importlib.metadata as m, sys
sys.exit(m.version('paho-mqtt') != '$PAHO_VERSION')" 2>/dev/null && return 0
    .venv/bin/python -m pip install --quiet --disable-pip-version-check "paho-mqtt==$PAHO_VERSION"
}

install_js_client() {
    [ -f tests/js/package-lock.json ] || return 0
    [ -d tests/js/node_modules/mqtt ] && return 0
    npm ci --prefix tests/js --no-audit --no-fund --loglevel=error
}

install_tools() {
    install_packages && install_python_client && install_js_client
}

# The one build that all steps but `instructions` use.
build() {
    cargo build --quiet --locked --workspace --bins --tests --examples
}

document() {
    RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --workspace --no-deps --document-private-items --locked --quiet
}

# cargo-deny takes minutes to build, so it is used where it is installed; licences.py is always there.
licences() {
    python3 scripts/licences.py || return 1
    if command -v cargo-deny >/dev/null; then
        cargo deny --all-features --locked check bans licenses sources
    fi
}

# The tests run for a second or so within `cargo test`; here the fuzzers take their time, two at once: most are one thread. The whole workspace, or
# dependencies would be built anew with the features that one crate needs.
fuzz() {
    local targets=() target name running=() outcome=0
    # A fuzzer is tests/fuzz_NAME.rs or tests/fuzz_NAME/main.rs of some crate.
    while IFS= read -r target; do
        targets+=("${target%/main.rs}")
    done < <(find . -path ./target -prune -o \( -path '*/tests/fuzz_*.rs' -o -path '*/tests/fuzz_*/main.rs' \) -print | sort |
        grep -E '/tests/fuzz_[^/]+(\.rs|/main\.rs)$')
    if [ ${#targets[@]} -eq 0 ]; then
        echo "no fuzzer found" >&2
        return 1
    fi
    for target in "${targets[@]}"; do
        name="$(basename "$target" .rs)"
        BIFRO_FUZZ_SECONDS="${BIFRO_FUZZ_SECONDS:-60}" cargo test --workspace --locked --quiet --test "$name" &
        running+=($!)
        if [ ${#running[@]} -eq 2 ]; then
            wait "${running[0]}" || outcome=1
            running=("${running[1]}")
        fi
    done
    for target in "${running[@]}"; do
        wait "$target" || outcome=1
    done
    return $outcome
}

# `cargo test` runs a few seeds and finds the planted mistakes. Here are more seeds, with the same build.
simulate() {
    local sim="$CARGO_TARGET_DIR/debug/bifro-sim" three
    build || return 1
    # Each is one thread.
    "$sim" services --seeds 12 --nodes 3 &
    three=$!
    "$sim" --seeds 100 --minutes 10 --nodes 3 && "$sim" services --seeds 4 --nodes 5
    local others=$?
    wait "$three" && [ $others -eq 0 ]
}

# A minute with the real storage, with other seeds each time: they are printed, and so is the command that shows a violation again. The whole workspace,
# so that what `test` has built is used.
torture() {
    cargo test --workspace --locked --quiet --test torture --no-run && "$CARGO_TARGET_DIR/debug/bifro-torture" --minutes 1
}

# README's test command. Most tests of running brokers wait, so several run at once. They depend on time, and a CI
# machine may stand still for seconds: a test that failed is run once more, alone, and named in the summary.
run_tests() {
    local cores log programs
    cores=$(nproc)
    log=$(mktemp)
    if RUST_TEST_THREADS=$((cores > 4 ? cores : 4)) cargo test --workspace --locked --no-fail-fast 2>&1 | tee "$log"; then
        rm "$log"
        return 0
    fi
    # A test program ends with the names of its failed tests, indented, below the line "failures:".
    mapfile -t retried < <(awk '/^failures:$/ { on = 1; next } on && /^    [^ ]+$/ { print $1; next } { on = 0 }' "$log")
    # Each program that failed must have named its tests: one that crashed has not, and doc tests are not retried.
    programs=$(grep -c 'error: test failed, to rerun' "$log")
    if [ ${#retried[@]} -eq 0 ] || [ ${#retried[@]} -gt $RETRIED_MAX ] ||
        [ "$programs" -ne "$(grep -c '^test result: FAILED' "$log")" ] ||
        grep -q '^error: doctest failed' "$log"; then
        retried=()
        return 1
    fi
    printf '\n=== test: FAILED at the first attempt, see above; once more: %s\n' "${retried[*]}"
    cargo test --workspace --locked --quiet --no-fail-fast --tests -- --test-threads 1 --exact "${retried[@]}"
}

# The second run checks the code as it ships, without the planted mistakes.
clippy() {
    cargo clippy --workspace --all-targets --locked --quiet -- -D warnings &&
        cargo clippy --workspace --all-targets --no-default-features --locked --quiet -- -D warnings
}

# Real brokers, killed, stopped and started again under load, with the binaries of the test build.
soak() {
    build || return 1
    local -x BIFRO_BINARIES="$CARGO_TARGET_DIR/debug"
    scripts/soak.sh --minutes "${BIFRO_SOAK_MINUTES:-2}" && scripts/soak.sh --cluster --minutes "${BIFRO_SOAK_MINUTES:-1}"
}

# Real client libraries, with the binaries of the test build. The suite installs them.
clients() {
    build || return 1
    BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" scripts/clients.sh "$@"
}

run_step() {
    case $1 in
        test) step test run_tests ;;
        format) step format cargo fmt --all --check ;;
        clippy) step clippy clippy ;;
        unit) step unit cargo test --workspace --locked --quiet --lib --test style --test documents --test conformance ;;
        doc) step doc document ;;
        licences) step licences licences ;;
        simulate) step simulate simulate ;;
        soak) step soak soak ;;
        lint) step lint tests/clients/lint.sh ;;
        clients-quick) step clients-quick clients --quick ;;
        clients) step clients clients ;;
        torture) step torture torture ;;
        fuzz) step fuzz fuzz ;;
        instructions) step instructions scripts/instructions.sh ;;
        *)
            echo "no such step: $1" >&2
            exit 2
            ;;
    esac
}

steps=("$@")
[ "$*" = quick ] && steps=(format clippy unit)
# What is quick and often wrong comes first.
[ ${#steps[@]} -eq 0 ] && steps=(format licences lint clippy doc test clients-quick torture soak clients fuzz simulate instructions)

step tools install_tools
for name in "${steps[@]}"; do
    run_step "$name"
done

printf '\n=== summary, %d s\n' "$SECONDS"
printf '%s\n' "${summary[@]}"
[ ${#retried[@]} -eq 0 ] || echo "${#retried[@]} tests were run a second time: ${retried[*]}"
[ ${#left_out[@]} -eq 0 ] || echo "left out, for want of time: ${left_out[*]}"
if [ ${#failed[@]} -gt 0 ]; then
    echo "failed: ${failed[*]}"
    exit 1
fi
echo "all that ran passed"
