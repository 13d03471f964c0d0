#!/usr/bin/env bash
# Tests the chart on a real Kubernetes, under load. Usage: run.sh [-k NAME]...    Default: all tests, for 40 minutes.
#
# It starts a cluster of its own with kube.sh, which needs root. Each test has a namespace, and deletes it.
#
#   BIFRO_BINARIES        the programs for the image. Default: they are built.
#   BIFRO_RELEASED_IMAGE  the image of the previous release, as its `scripts/package.sh image` writes it
#   BIFRO_KUBE_VALUES     more values for Helm's --set, such as config.node.cores=1,config.store.ranges=16
#   BIFRO_KUBE_CONTEXT    use this context of your kubeconfig instead, such as kind-kind. Load the images into it
#                         yourself. This machine must reach the address of its first node.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/package/tools.sh
readonly KUBE=tests/kubernetes/kube.sh

use_test_python
tests=("$(command -v python3)" -Bu -m unittest discover --verbose --start-directory tests/kubernetes "$@")
if [ -n "${BIFRO_KUBE_CONTEXT:-}" ]; then
    need_helm
    exec "${tests[@]}"
fi

if [ "$(id -u)" -ne 0 ] || [ ! -e /sys/fs/cgroup/memory/memory.limit_in_bytes ] ||
    ! command -v micromamba >/dev/null || ! unshare --net --mount --pid --cgroup --fork true; then
    echo "SKIPPED kubernetes: it needs root, namespaces, cgroups v1 and micromamba, or else BIFRO_KUBE_CONTEXT"
    exit 0
fi
# The nodes see their data below /var/lib, and refuse it in memory, where /tmp may be.
work=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
export KUBE_STATE=$work/cluster
chmod 755 "$work"
trap '$KUBE down; rm -rf --one-file-system "$work"' EXIT
$KUBE install >/dev/null
image=$(BIFRO_PACKAGES=$work scripts/package.sh image)
$KUBE up
$KUBE load "$image" ${BIFRO_RELEASED_IMAGE:+"$BIFRO_RELEASED_IMAGE"} >/dev/null
$KUBE run env BIFRO_KUBE_CONTEXT=local "BIFRO_KUBE_VALUES=${BIFRO_KUBE_VALUES:-}" \
    "BIFRO_RELEASED_IMAGE=${BIFRO_RELEASED_IMAGE:-}" "${tests[@]}"
