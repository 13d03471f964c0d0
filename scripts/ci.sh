#!/usr/bin/env bash
# Everything a change must pass, on Debian with rustup's toolchain and the tools that CONTRIBUTING.md names. It installs
# what else is missing: packages with apt-get (root or sudo), Python and JavaScript clients into the checkout, other
# clients, Kafka, Keycloak and linters into ~/.cache.
#
#   scripts/ci.sh             everything
#   scripts/ci.sh quick       format, clippy, unit tests, style and the conformance table
#   scripts/ci.sh STEP...     only these steps: see run_step
#
#   CARGO_TARGET_DIR      where it builds (default: target). Keep it between runs: dependencies seldom change.
#   BIFRO_CI_MINUTES      the time limit of a whole run (default: none). Only steps in `if_time_allows` are skipped.
#   BIFRO_FUZZ_SECONDS    how long each fuzzer runs (default: 60)
#   BIFRO_RELEASED        the broker of the previous release (default: scripts/released.sh builds it once)
#   BIFRO_SOAK_MINUTES    how long brokers are restarted under load
#
# Every step runs even if an earlier one failed. The exit code says whether all passed. The summary names each
# test and step that was skipped. If CI is set, a skip fails the run unless .ci/may-skip lists it.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
export CARGO_TERM_COLOR=never
export RUST_BACKTRACE=1
# Nothing is built twice from the same directory.
export CARGO_INCREMENTAL=0

readonly PAHO_VERSION=2.2.0

# Steps run in two processes, so their results meet in files.
results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT

# step NAME COMMAND...: runs a command under a heading and takes its time.
step() {
    local name=$1 begin=$SECONDS outcome=ok
    shift
    printf '\n=== %s: %s\n' "$name" "$*"
    # No pipeline, because a step may export variables.
    if ! "$@" > >(tee "$results/$name.log") 2>&1; then
        outcome=FAILED
        echo "$name" >>"$results/failed"
    fi
    printf '%-13s %-7s %4d s\n' "$name" "$outcome" $((SECONDS - begin)) >>"$results/summary"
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
    command -v cc >/dev/null || missing+=(build-essential)
    command -v mosquitto_pub >/dev/null || missing+=(mosquitto-clients)
    command -v mosquitto_passwd >/dev/null || missing+=(mosquitto)
    command -v openssl >/dev/null || missing+=(openssl)
    [ -e /usr/include/bearssl.h ] || missing+=(libbearssl-dev)
    [ -e /usr/include/mbedtls/ssl.h ] || missing+=(libmbedtls-dev)
    [ -e /usr/include/wolfssl/ssl.h ] || missing+=(libwolfssl-dev)
    command -v nft >/dev/null || missing+=(nftables)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v xz >/dev/null || missing+=(xz-utils)
    command -v strace >/dev/null || missing+=(strace)
    compgen -G '/usr/lib/*/faketime' >/dev/null || missing+=(libfaketime)
    command -v valgrind >/dev/null || missing+=(valgrind)
    compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || missing+=(postgresql)
    command -v pgbouncer >/dev/null || [ -x /usr/sbin/pgbouncer ] || missing+=(pgbouncer)
    command -v mariadb-install-db >/dev/null || missing+=(mariadb-server)
    command -v haproxy >/dev/null || [ -x /usr/sbin/haproxy ] || missing+=(haproxy)
    command -v stunnel4 >/dev/null || missing+=(stunnel4)
    command -v curl >/dev/null || missing+=(curl)
    command -v influxd >/dev/null || missing+=(influxdb)
    command -v mkfs.ext4 >/dev/null || missing+=(e2fsprogs)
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
    npm ls --prefix tests/js >/dev/null 2>&1 && return 0
    npm ci --prefix tests/js --no-audit --no-fund --loglevel=error
}

install_tools() {
    install_packages && scripts/require.sh python3 node java mvn || return 1
    install_python_client && install_js_client && scripts/kafka.sh >/dev/null && scripts/keycloak.sh >/dev/null
}

# The one build that all steps but `instructions` use. After it, neither steps nor tests wait for Cargo to build again.
build() {
    [ -n "${BIFRO_BUILT:-}" ] && return 0
    cargo build --quiet --locked --workspace --bins --tests --examples && export BIFRO_BUILT=1
}

document() {
    scripts/chart.py --check || return 1
    RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --workspace --no-deps --document-private-items --locked --quiet
}

crates_with_features() {
    cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u
}

# README's two commands share their build only if the tests turn on no further feature of a crate.
features() {
    local built tested
    built=$(crates_with_features --edges no-dev) && tested=$(crates_with_features --workspace) || return 1
    grep -vxF "$tested" <<<"$built" || return 0
    echo "the tests compile these crates again: find the feature with \`cargo tree --workspace -e features -i CRATE\`"
    return 1
}

# cargo-deny takes minutes to build, so it is used where it is installed; licences.py is always there.
licences() {
    python3 scripts/licences.py || return 1
    if command -v cargo-deny >/dev/null; then
        cargo deny --all-features --locked check bans licenses sources
    fi
}

# The exceptions are in deny.toml.
advisories() {
    if ! command -v cargo-deny >/dev/null || ! cargo deny fetch db; then
        echo "SKIPPED advisories: they need cargo-deny and its database"
        return 0
    fi
    cargo deny --all-features --locked check advisories
}

# Within `cargo test` the fuzzers run for a second. Here they take their time, two at once.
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

# The simulator must find each planted mistake. This replaces bifro-sim in the build directory, but no other program.
mutations() {
    cargo test --workspace --locked --quiet --features bifro-sim/mutations --test mutations
}

# `cargo test` runs a few fixed seeds. Here are new ones. A violation is printed with the command that repeats it.
simulate() {
    local sim="$CARGO_TARGET_DIR/debug/bifro-sim" seed="${BIFRO_SEED:-$(date +%s)}" three
    build || return 1
    # Each is one thread.
    "$sim" services --seed "$seed" --seeds 12 --nodes 3 &
    three=$!
    "$sim" --seed "$seed" --seeds 100 --minutes 10 --nodes 3 && "$sim" services --seed "$seed" --seeds 4 --nodes 5 &&
        "$sim" control --seed "$seed" --seeds 10 --minutes 5 --nodes 3 &&
        "$sim" control --seed "$seed" --seeds 5 --minutes 5 --nodes 5
    local others=$?
    wait "$three" && [ $others -eq 0 ]
}

# The real storage, with fresh seeds. A violation is printed with the command that repeats it.
torture() {
    build && "$CARGO_TARGET_DIR/debug/bifro-torture" --minutes 1 &&
        "$CARGO_TARGET_DIR/debug/bifro-torture" --minutes 0.5 --nodes 3 --damage --aim any
}

# run_tests [ARGUMENT...]: README's test command.
run_tests() {
    cargo test --workspace --locked --no-fail-fast "$@"
}

# The broker for the upgrade tests. They skip if the checkout has no history.
released() {
    local program outcome=0
    [ -n "${BIFRO_RELEASED:-}" ] && return 0
    program=$(scripts/released.sh) || outcome=$?
    case $outcome in
        0) export BIFRO_RELEASED=$program ;;
        2) ;;
        *) return 1 ;;
    esac
}

all_tests() {
    released && run_tests
}

# Conformance and durability once more, with io_uring refused by a seccomp filter.
epoll() {
    local host
    build && host=$(rustc --print host-tuple | tr 'a-z-' 'A-Z_') || return 1
    local -x "CARGO_TARGET_${host}_RUNNER=$CARGO_TARGET_DIR/debug/examples/without_io_uring"
    run_tests --test broker -- conformance_suite:: durable::
}

# The second run checks the planted mistakes and the micro-benchmarks.
clippy() {
    cargo clippy --workspace --all-targets --locked --quiet -- -D warnings &&
        cargo clippy --workspace --all-targets --all-features --locked --quiet -- -D warnings
}

# Real brokers, killed, stopped and started again under load, with the binaries of the test build.
soak() {
    build || return 1
    local -x BIFRO_BINARIES="$CARGO_TARGET_DIR/debug"
    scripts/soak.sh --minutes "${BIFRO_SOAK_MINUTES:-2}" && scripts/soak.sh --cluster --minutes "${BIFRO_SOAK_MINUTES:-1}"
}

# A subscription in a cluster must not cost more CPU time beside many others than beside few.
growth() {
    build && BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" scripts/growth.sh --cluster --short subscriptions
}

# One operation of a device must not need more steps inside the broker than are recorded.
counts() {
    build && BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" scripts/counts.py
}

# Real client libraries, with the binaries of the test build. The suite installs them.
clients() {
    build || return 1
    BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" scripts/clients.sh "$@"
}

# A minute of fresh scripts against mosquitto and the test build. A fault is printed with the command that repeats it.
differential() {
    build && BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" scripts/differential.sh --seconds 60 --shrink-seconds 10
}

openapi() {
    build && BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" tests/openapi/check.sh
}

# The page in a real browser. Its screenshots stay in the target directory, unless BIFRO_ARTIFACTS names another.
dashboard() {
    build || return 1
    if ! command -v chromium >/dev/null; then
        local -x DEBIAN_FRONTEND=noninteractive
        as_root apt-get update -qq || return 1
        as_root apt-get install -y -qq --no-install-recommends chromium fonts-dejavu-core fonts-liberation || return 1
    fi
    local -x BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" BIFRO_ARTIFACTS="${BIFRO_ARTIFACTS:-$CARGO_TARGET_DIR/artifacts}"
    tests/dashboard/run.sh
}

# The first installs shellcheck.
lint() {
    tests/clients/lint.sh && tests/dashboard/lint.sh && tests/differential/check.sh
}

packaging() {
    build && scripts/package/check.sh
}

# An installation and a rollout of the chart. tests/kubernetes/run.sh has the other tests.
kubernetes() {
    build || return 1
    local -x BIFRO_BINARIES="$CARGO_TARGET_DIR/debug" BIFRO_KUBE_VALUES=minReadySeconds=3,shutdown.delaySeconds=2
    tests/kubernetes/run.sh -k install_and_rollout
}

run_step() {
    case $1 in
        build) step build build ;;
        released) step released released ;;
        test) step test all_tests ;;
        epoll) step epoll epoll ;;
        release) step release cargo build --quiet --release --locked --bin bifro-uring ;;
        format) step format cargo fmt --all --check ;;
        clippy) step clippy clippy ;;
        unit) step unit cargo test --workspace --locked --quiet --lib --test style --test conformance ;;
        doc) step doc document ;;
        features) step features features ;;
        licences) step licences licences ;;
        advisories) step advisories advisories ;;
        simulate) step simulate simulate ;;
        mutations) step mutations mutations ;;
        soak) step soak soak ;;
        growth) step growth growth ;;
        counts) step counts counts ;;
        lint) step lint lint ;;
        clients-quick) step clients-quick clients --quick ;;
        clients) step clients clients ;;
        differential) step differential differential ;;
        openapi) step openapi openapi ;;
        dashboard) step dashboard dashboard ;;
        packaging) step packaging packaging ;;
        kubernetes) step kubernetes kubernetes ;;
        torture) step torture torture ;;
        fuzz) step fuzz fuzz ;;
        instructions) step instructions scripts/instructions.sh ;;
        *)
            echo "no such step: $1" >&2
            exit 2
            ;;
    esac
}

run_steps() {
    local name
    for name in "$@"; do
        run_step "$name"
    done
}

# in_background LOG STEP...: runs steps at the lowest priority.
in_background() {
    (
        renice -n 19 -p $BASHPID >/dev/null
        run_steps "${@:2}"
    ) >"$results/$1" 2>&1 &
    background+=($!)
}

# if_time_allows SECONDS STEP...: runs the steps if they can end within the time limit. They need about SECONDS on two
# slow cores.
if_time_allows() {
    local name
    if [ -z "${BIFRO_CI_MINUTES:-}" ] || ((SECONDS + $1 <= BIFRO_CI_MINUTES * 60)); then
        run_steps "${@:2}"
        return
    fi
    for name in "${@:2}"; do
        echo "SKIPPED $name: it does not fit into $BIFRO_CI_MINUTES minutes" | tee "$results/$name.log"
    done
}

# Tests of running brokers mostly wait, and a build often has work for only one core. Other steps use that time.
run_all() {
    local background=()
    run_steps format features licences advisories
    in_background lint.out lint
    run_steps build released
    in_background checks.out simulate clippy doc
    # epoll needs the lock of the build directory, which clippy and doc hold at first.
    run_steps test clients dashboard packaging openapi differential torture epoll
    wait "${background[@]}"
    cat "$results"/*.out
    if_time_allows 400 counts
    if_time_allows 260 kubernetes
    if_time_allows 230 soak
    if_time_allows 130 growth
    if_time_allows 200 fuzz
    if_time_allows 1200 release instructions
    if_time_allows 900 mutations
}

step tools install_tools
case "$*" in
    "") run_all ;;
    quick) run_steps format clippy unit ;;
    *) run_steps "$@" ;;
esac

sleep 1 # Nothing waits for the tee of the last step.
cat "$results"/*.log | grep -ao 'SKIPPED .*' | sort -u >"$results/skipped"
cat "$results/skipped" >>"$results/summary"
if [ -n "${CI:-}" ] && grep -vFf <(sed -n 's/^\([^# ]\+\) .*/SKIPPED \1:/p' .ci/may-skip) "$results/skipped" >"$results/skips.log"; then
    echo "CI must run these, because .ci/may-skip does not list them" >>"$results/skips.log"
    echo skips >>"$results/failed"
fi

# The output is long, and some viewers show only its end.
if [ -e "$results/failed" ]; then
    while read -r name; do
        printf '\n=== the end of %s, which failed\n' "$name"
        # Cargo goes on after a failed test program, so the end of its output may not show the cause.
        grep -aE -B 3 -A 8 ' panicked at |^error: test failed|^Caused by:' "$results/$name.log" | tail -n 120
        # So does a step with several programs of Node.js. Each ends with the errors of its failed tests.
        grep -aF -A 30 'failing tests:' "$results/$name.log" | head -n 120
        tail -n 40 "$results/$name.log"
    done <"$results/failed"
fi
printf '\n=== summary, %d s\n' "$SECONDS"
cat "$results/summary"
if [ -e "$results/failed" ]; then
    echo "failed: $(xargs <"$results/failed")"
    exit 1
fi
echo "all that ran passed"
