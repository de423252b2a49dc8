#!/usr/bin/env bash
# Usage: setup/progress.sh TARGET PROGRAM
# Shows how far `make up` has come when it starts a target. The estimates are those of docs/build-times.md, for the reference host.
# They are scaled by a speed test at first, and by the time of the finished steps as soon as these say enough.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

targets=(setup build images up)
titles=("install packages" "build ktcw-vm" "build the VM image" "create the cluster")
cores=$(nproc)
seconds=(60 $((60 + 400 / cores)) $((120 + 1000 / cores)) 90)
extra_without_kvm=300
if command -v virsh >/dev/null; then seconds[0]=0; fi
if [ -x "$2" ]; then
  seconds[1]=0
  if grep -qw current <("$2" image list 2>/dev/null); then seconds[2]=0; fi
fi

left=0 later=
for step in 3 2 1 0; do
  left=$((left + seconds[step]))
  [ "${targets[step]}" != "$1" ] || break
  later=${titles[step]}${later:+, $later}
done

# The time that this host needs, in percent of the reference's. speed.rs explains the test, and has the same reference.
sample() {
  LC_ALL=C bash "$root/crates/clients/src/hosts/speed.sh" "$cores" | awk 'NR > 1 { sum += $1 } END { print int(260000 * (NR - 1) / (sum + 1)) }'
}

# Each step passes on when the builds began, the estimate for those that have been started, and the result of the speed test.
state=$target/up-progress began=$EPOCHSECONDS expected=0 percent=
if [ "$step" -gt 0 ] && [ -s "$state" ]; then read -r began expected percent <"$state"; fi
# The median, because a single second can be off by half.
[ -n "$percent" ] || percent=$({ sample && sample && sample; } | sort -n | sed -n 2p)
# The time for packages says nothing about the host: it depends on the network, and on a password.
[ "$step" -gt 1 ] || began=$EPOCHSECONDS expected=0
{ mkdir -p "$target" && echo "$began $((expected + seconds[step])) $percent" >"$state"; } 2>/dev/null || true

if [ "$expected" -ge 60 ]; then
  measured=$(((EPOCHSECONDS - began) * 100 / expected))
  # A much quicker build has found its work in a cache.
  if [ $((measured * 2)) -gt "$percent" ]; then percent=$measured; fi
fi

minutes() { echo $((($1 * percent / 100 + 59) / 60)); }
# Whether KVM works is known only after a test VM has booted the image.
estimate="About $(minutes "$left") min left, or $(minutes $((left + extra_without_kvm))) without KVM"
[ -e /dev/kvm ] || estimate="About $(minutes $((left + extra_without_kvm))) min left"
echo "==> Step $((step + 1)) of 4: ${titles[step]}. $estimate.${later:+ Then: $later.}"
