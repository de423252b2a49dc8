#!/usr/bin/env bash
# Usage: setup/newest.sh [MAKE TARGET…]
# Looks for newer releases of Kubernetes, etcd, containerd and CoreDNS. Pins them in a copy of the last commit, makes the targets there
# (default: images test e2e), and reports what broke. Logs and a patch with the new pins are kept in target/newest.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

[ $# -gt 0 ] || set -- images test e2e
results=$target/newest
rm -rf -- "${results:?}/source" "$results"/*.{log,patch}
git clone --quiet "$root" "$results/source"
cd "$results/source"

broken=0
# attempt NAME COMMAND…: prints one line if the command succeeds, and its errors if not.
attempt() {
  local log=$results/${1//[^a-z0-9.]/-}.log
  if "${@:2}" >"$log" 2>&1 </dev/null; then
    echo "ok      $1"
  else
    broken=1
    echo "BROKEN  $1 (log: $log)"
    { grep -a -m 20 -E '^error|panicked at|FAILED' "$log" || tail -n 5 "$log"; } | sed 's/^/          /'
  fi
}

for directory in images/{hyperkube,etcd,runtime,coredns} images/*/older/*; do
  read -r module pinned < <(setup/pin.sh "$directory")
  # An older minor version only gets its own patch releases.
  case $directory in */older/*) series=${pinned%.*}. ;; *) series=v ;; esac
  published=$(go -C / list -m -versions "$module") || die 1 "could not list the releases of $module; check: go env GOPROXY"
  newest=$(tr ' ' '\n' <<<"$published $pinned" | grep -E '^v[0-9.]+$' | grep -F "$series" | sort -V | tail -n 1)
  if [ "$newest" = "$pinned" ]; then
    echo "newest  $module $pinned"
  else
    attempt "$module $pinned to $newest" setup/pin.sh "$directory" "$newest"
  fi
done

git add --all
if git diff --cached --quiet; then exit "$broken"; fi
git diff --cached >"$results/pins.patch"
# A separate target directory, because cargo would mistake the crates of the copy for those of the checkout.
for goal; do attempt "make $goal" env CARGO_TARGET_DIR="$results/target" make "$goal"; done
echo "To use the new versions: git apply $results/pins.patch"
exit "$broken"
