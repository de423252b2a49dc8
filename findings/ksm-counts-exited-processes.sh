#!/usr/bin/env bash
# Linux 7.3: while KSM is stopped (run = 0), pages_sharing still counts the merged pages of processes that have exited. Only the scanner
# updates the counter. A tool that reads it reports saved memory on a host where nothing is shared, until KSM runs again.
#
# Seen (one process with 16 MiB of equal pages):
#   merged: at least 15 MiB
#   stopped, process exited: at least 15 MiB
#   running again: 0 MiB
#
# Needs root, python3, and a host on which KSM is off and no VM runs. It tests the running kernel, so it installs nothing.
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
cd /sys/kernel/mm/ksm
[ "$(cat run)" = 0 ] || { echo "KSM is in use" >&2; exit 2; }
pages=$(cat pages_to_scan)
trap 'echo 0 >run; echo "$pages" >pages_to_scan' EXIT
echo 2000 >pages_to_scan

shared() {
  local mib=$(($(cat pages_sharing) / 256))
  if [ "$mib" -ge 15 ]; then echo "at least 15 MiB"; else echo "$mib MiB"; fi
}
await() {
  for _ in $(seq 100); do [ "$(shared)" != "$1" ] || break; sleep 0.1; done
  shared
}

measure() {
  echo 1 >run
  await "0 MiB" >/dev/null
  python3 -c '
import mmap, time
memory = mmap.mmap(-1, 16 << 20, flags=mmap.MAP_PRIVATE)
memory.write(b"x" * len(memory))
memory.madvise(mmap.MADV_MERGEABLE)
time.sleep(30)' &
  echo "merged: $(await "at least 15 MiB")"
  echo 0 >run
  kill $!
  wait $! || true
  echo "stopped, process exited: $(await "0 MiB")"
  echo 1 >run
  echo "running again: $(await "0 MiB")"
}

uname -r
seen=$(measure)
echo "$seen"
[ "$seen" = "$expected" ]
