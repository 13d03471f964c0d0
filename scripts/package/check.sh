#!/usr/bin/env bash
# The quick checks of the chart, the systemd unit, the monitoring files and the scripts. Builds nothing.
# It takes bifro-uring and bifroctl from BIFRO_BINARIES, by default from the debug build.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/package/tools.sh

binaries=$(realpath -m "${BIFRO_BINARIES:-${CARGO_TARGET_DIR:-target}/debug}")
[ -x "$binaries/bifro-uring" ] || fail "$binaries has no bifro-uring: run \`cargo build\`, or set BIFRO_BINARIES"
PATH=$binaries:$PATH
need shellcheck
need openssl
need systemd-analyze systemd
need_helm
need_prometheus
use_test_python
ruff=$(tests/clients/install.sh linters)/bin/ruff
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

shopt -s globstar
shellcheck --external-sources scripts/{package,cloud,cluster,fleet,fleet/*}.sh scripts/package/**/*.sh scripts/package/deb/p*
shellcheck --external-sources tests/kubernetes/*.sh
"$ruff" check --no-cache --config scripts/ruff.toml scripts/{package,monitoring,chart.py} tests/kubernetes
"$ruff" format --no-cache --config scripts/ruff.toml --diff scripts/{package,monitoring,chart.py} tests/kubernetes
mypy --strict --cache-dir "$TOOLS/mypy" tests/kubernetes scripts/chart.py

helm lint --quiet --strict scripts/package/chart
helm lint --quiet --strict scripts/package/chart --values scripts/package/chart/ci/full-values.yaml

promtool check config scripts/monitoring/prometheus.yml
promtool test rules scripts/monitoring/alerts.test.yml

# `verify` wants the program to exist, and only warns about unknown keys.
unit=$work/bifro-uring.service
ln -s "$binaries/bifro-uring" "$work"
sed "s|/usr/bin/|$work/|" scripts/package/systemd/bifro-uring.service >"$unit"
systemd-analyze verify --man=no --recursive-errors=no "$unit" 2>&1 | diff /dev/null -
systemd-analyze security --offline=yes --threshold=25 "$unit" | tail -n 1
bifro-uring --config scripts/package/systemd/node.toml --print-config >/dev/null

python3 -B -m unittest scripts/*/test_*.py
