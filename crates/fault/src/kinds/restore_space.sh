# Prints the bytes that a restore of etcd can use, as "room N": the free space plus the current data.
# shellcheck shell=bash
set -eo pipefail
mountpoint -q /var/lib/etcd
free=$(df --block-size=1 --output=avail /var/lib/etcd | tail -n 1)
# Files may disappear during the count.
own=$(du --summarize --block-size=1 /var/lib/etcd/data 2>/dev/null | cut -f 1) || true
echo "room $((free + ${own:-0}))"
