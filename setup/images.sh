#!/usr/bin/env bash
# Usage: setup/images.sh PROGRAM [OPTIONS of `ktcw-vm image build`]
# Builds the VM image with the given ktcw-vm program. MIRROR selects the Debian mirror if apt has none.
# If the cache lacks something, first imports the file or address KTCW_IMAGE_SOURCE, whose digest may be in KTCW_IMAGE_SHA256.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

program=$(realpath -- "${1:?usage: setup/images.sh PROGRAM [OPTIONS]}")
shift

# Without any tools, a build succeeds only if the cache has an intact image that fits this program, and the requested versions.
has_fitting_image() { PATH=/nonexistent "$program" image build "$@" >/dev/null 2>&1; }

if imports_image; then
  if has_fitting_image "$@"; then
    say "the cache has a VM image that fits, so nothing is imported"
  else
    "$program" image import ${KTCW_IMAGE_SHA256:+--sha256 "$KTCW_IMAGE_SHA256"} -- "$KTCW_IMAGE_SOURCE"
  fi
fi

# `make setup` skips the tools if there is any image. It runs before the program is built, so it cannot tell whether that one fits.
if has_image && ! has_fitting_image "$@"; then "$root/setup/install.sh" image; fi

exec "$program" image build "$@"
