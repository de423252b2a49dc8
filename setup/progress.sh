#!/usr/bin/env bash
# Usage: setup/progress.sh TARGET
# Names the step of `make up` that this target starts. Without a VM image, the first step also says how long the builds take.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

case $1 in
  setup) echo "==> Step 1 of 4: install packages" ;;
  build) echo "==> Step 2 of 4: build ktcw-vm" ;;
  images) echo "==> Step 3 of 4: $(if imports_image; then echo import; else echo build; fi) the VM image" ;;
  up) echo "==> Step 4 of 4: create the cluster" ;;
esac
if [ "$1" != setup ] || has_image; then exit 0; fi
if imports_image; then
  echo "    The VM image is imported, so you need no Go. On two cores, steps 2 and 4 take up to ten minutes each the first time."
else
  echo "    On two cores, steps 2 and 3 take $(grep -om 1 '[0-9]* to [0-9]* minutes' "$root/docs/build-times.md") the first time. Step 4 takes up to ten more."
  echo "    If a colleague has exported the VM image, import it instead: make up IMAGE=FILE, or IMAGE=URL"
fi
