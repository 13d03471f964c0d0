#!/usr/bin/env bash
# Runs the manual's recipe for backups in S3 against SeaweedFS, in a network namespace of its own.
#
#   BIFRO_BINARIES   the programs. Default: target/debug.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/package/tools.sh

if [ "${1:-}" != --confined ]; then
    need ip iproute2
    need jq jq
    [ -x "$TOOLS/s3/bin/weed" ] ||
        micromamba create --quiet --yes --prefix "$TOOLS/s3" --channel conda-forge seaweedfs rclone >&2
    exec unshare --map-root-user --net --pid --fork --kill-child --mount-proc scripts/package/test_s3.sh --confined
fi

PATH=$(realpath "${BIFRO_BINARIES:-${CARGO_TARGET_DIR:-target}/debug}"):$TOOLS/s3/bin:$PATH
recipe=$(sed -n '/^### Backups in S3/,/^```$/p' docs/operations.md | sed '1,/^```sh/d; $d')
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
ip link set lo up

export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret RCLONE_CONFIG=/dev/null RCLONE_CONFIG_S3_TYPE=s3 \
    RCLONE_CONFIG_S3_PROVIDER=SeaweedFS RCLONE_CONFIG_S3_ENDPOINT=http://127.0.0.1:8333 \
    RCLONE_CONFIG_S3_ACCESS_KEY_ID=test RCLONE_CONFIG_S3_SECRET_ACCESS_KEY=test-secret

eventually() {
    for _ in {1..120}; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.5
    done
    fail "never succeeds: $*"
}

start_empty_node() {
    (cd "$(mktemp -d -p .)" && exec bifro-uring --cores 1 >node.log 2>&1) &
    node=$!
    eventually bifroctl pub -t ready -m ""
}

backups() { rclone lsf s3:backups --recursive --files-only --exclude '*.part'; }

mkdir s3
weed server -dir=s3 -ip=127.0.0.1 -master.volumeSizeLimitMB=64 -s3 >s3.log 2>&1 &
eventually rclone mkdir s3:backups
start_empty_node
bifroctl pub -t kept -m "in S3" -q 1 --retain
cluster=$(bifroctl backup - | bifroctl verify - --json | jq -er .cluster)
rclone touch --timestamp 2020-01-01T00:00:00 "s3:backups/$cluster/old.jsonl"

echo "a backup that is cut short gets no name, and removes no old one"
cut=${recipe/backup - |/backup - | head -c -10 |}
! bash -c "$cut" 2>cut.log || fail "the recipe has passed with a cut backup"
[ "$(backups)" = "$cluster/old.jsonl" ] || fail "after a cut backup, there are: $(backups)"

echo "a good one replaces the old one"
bash -c "$recipe"
[[ $(backups) =~ ^$cluster/bifro-[0-9TZ]+\.jsonl$ ]] || fail "after a good backup, there are: $(backups)"

echo "the backup of an empty node removes none of another cluster"
good=$(backups)
rclone touch --timestamp 2020-01-01T00:00:00 "s3:backups/$good"
kill $node && wait $node
start_empty_node
bash -c "$recipe"
[ "$(backups | wc -l)" = 2 ] || fail "after the backup of an empty node, there are: $(backups)"

echo "an empty node gets the data"
rclone cat "s3:backups/$good" | bifroctl restore -
[[ $(bifroctl retained get kept) = *"in S3"* ]] || fail "the retained message is missing"
echo ok
