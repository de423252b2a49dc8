#!/usr/bin/env bash
# Usage: setup/bench-build.sh
# Measures what the first `make up` builds before it starts a VM, for HEAD and for an older commit (KTCW_BASELINE), with empty caches.
# Only the downloads of Rust crates are shared.
#
# CPU time is user plus system time of all compilers. It depends less than elapsed time on what else the machine does.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

baseline=${KTCW_BASELINE:-b74a4dd}
# Not below $root: cargo would take the copies for parts of this workspace.
work=$cache/bench-build
results=$target/bench/build.txt
mkdir -p "$work" "${results%/*}"

# Go makes its downloads read-only.
clean() { chmod -R u+w "$work" && rm -rf -- "${work:?}"; }
clean
trap clean EXIT

# Prints a row for each part of a commit's build.
measure() (
  dir=$work/$1 TIMEFORMAT='%R %U %S'
  mkdir -p "$dir/source"
  git -C "$root" archive "$1" | tar --extract --directory "$dir/source"
  export CARGO_TARGET_DIR=$dir/target GOCACHE=$dir/go-build GOMODCACHE=$dir/go-modules KTCW_CACHE_DIR=$dir/cache
  for part in build images; do
    times=$({ time make -C "$dir/source" "$part" >>"$dir/log" 2>&1; } 2>&1) || die 1 "make $part failed: $(tail -n 30 "$dir/log")"
    echo "$1 $part $times $(du -sm "$dir")" | awk '{ printf "%-8s %-7s %9.0f %6.0f %9d\n", $1, $2, $3, $4 + $5, $6 }'
  done
)

{
  echo "commit   part    elapsed s  CPU s  total MiB"
  measure HEAD
  measure "$baseline"
} | tee "$results"
ratio=$(awk 'NR > 1 { cpu[$1 == "HEAD"] += $4 } END { printf "%.0f", 100 * cpu[1] / cpu[0] }' "$results")
echo "HEAD needs $ratio % of the CPU time of $baseline; the target is at most 67 %" | tee -a "$results"
[ "$ratio" -le 67 ]
