#!/usr/bin/env bash
# Tests the dashboard in headless Chromium, against three nodes. Needs Node.js and `chromium`.
# Usage: run.sh [tenants] [queues] [company] [dashboard]. The last of these tests has 10,000 clients. Default: all.
#
#   BIFRO_BINARIES     where bifro-uring is (default: target/release)
#   BIFRO_ARTIFACTS    screenshots and logs go to `dashboard` in it (default: target/artifacts)
#   BIFRO_CHROMIUM     the browser, if it is not on PATH as `chromium`
#   BIFRO_COST_SECONDS for how long the cost of an open page is measured (default: 6)
set -euo pipefail
cd "$(dirname "$0")/../.."

program=$(realpath "${BIFRO_BINARIES:-target/release}/bifro-uring")
artifacts=$(realpath -m "${BIFRO_ARTIFACTS:-target/artifacts}/dashboard")
rm -rf "$artifacts"
tests/dashboard/install.sh
ulimit -n "$(ulimit -Hn)"
echo "screenshots and logs: $artifacts"
(($#)) || set -- tenants queues company dashboard
status=0
for name; do
    mkdir -p "$artifacts/$name"
    node --test-reporter=spec "tests/dashboard/$name.test.js" "$program" "$artifacts/$name" || status=1
done
exit "$status"
