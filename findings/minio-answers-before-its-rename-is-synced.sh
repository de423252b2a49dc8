#!/usr/bin/env bash
# MinIO RELEASE.2025-01-20T14-49-07Z, with one drive: PutObject flushes the object in a temporary directory, renames it into its bucket,
# and answers with 200. Nothing flushes that rename, so a power cut can lose an acknowledged object. With MINIO_FS_OSYNC=on, a sync follows.
#
# Seen: off: fdatasync rename 200
#       on:  sync rename sync 200
#
# So examples/minio sets that variable. Needs micromamba, strace and curl.
set -euo pipefail
work=$(mktemp -d)
tracer=
trap '[ -z "$tracer" ] || pkill -P "$tracer" || true; wait; rm -rf "$work"' EXIT
cd "$work"
micromamba create --yes --quiet --root-prefix conda --prefix "$work/minio" --override-channels --channel conda-forge \
  minio-server=2025.01.20.14.49.07 >/dev/null
minio/bin/minio --version | head -n 1
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')

put() {
  curl --silent --fail --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 --user minioadmin:minioadmin \
    --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --request PUT "$@"
}

# Prints what the server does from the last flush before it renames the object, up to its answer.
trace_one_put() {
  MINIO_FS_OSYNC=$1 MINIO_BROWSER=off MINIO_UPDATE=off HOME=$work strace --follow-forks --seccomp-bpf --string-limit=200 --output="$1.trace" \
    --trace=fsync,fdatasync,sync,syncfs,renameat,renameat2,write minio/bin/minio server "data-$1" --address "127.0.0.1:$port" &>/dev/null &
  tracer=$!
  put --retry 60 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$port/bucket"
  put --data 7 "http://127.0.0.1:$port/bucket/seven"
  pkill -P "$tracer"
  wait "$tracer" || true
  tracer=
  awk '/ f?(data)?sync(fs)?\(/ { call = $2; sub(/\(.*/, "", call); if (renamed) printf " %s", call; else last = call }
    /rename.*bucket\/seven/ && !renamed { renamed = 1; printf "%s rename", last }
    /HTTP\/1.1 200/ && renamed { print " 200"; exit }' "$1.trace" >"$1.seen"
  echo "$1: $(cat "$1.seen")"
}

trace_one_put off
trace_one_put on
if ! grep -qx 'fdatasync rename 200' off.seen || ! grep -q 'rename.*sync.* 200' on.seen; then
  echo "the behaviour has changed" >&2
  exit 1
fi
