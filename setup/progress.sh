#!/usr/bin/env bash
# Usage: setup/progress.sh TARGET PROGRAM
# Shows how far `make up` has come when it starts a target. The estimates are from docs/build-times.md.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

targets=(setup build images up)
titles=("install packages" "build ktcw-vm" "build the VM image" "create the cluster")
cores=$(nproc)
minutes=(1 $((1 + 6 / cores)) $((2 + 16 / cores)) 2)
if command -v virsh >/dev/null; then minutes[0]=0; fi
if [ -x "$2" ]; then
  minutes[1]=0
  if grep -qw current <("$2" image list 2>/dev/null); then minutes[2]=0; fi
fi

left=0 later=
for step in 3 2 1 0; do
  left=$((left + minutes[step]))
  [ "${targets[step]}" != "$1" ] || break
  later=${titles[step]}${later:+, $later}
done
# Whether KVM works is known only after a test VM has booted the image.
echo "==> Step $((step + 1)) of 4: ${titles[step]}. About $left min left, or $((left + 6)) without KVM.${later:+ Then: $later.}"
