#!/usr/bin/env bash
# Usage: setup/images.sh PROGRAM [OPTIONS of `ktcw-vm image build`]
# Builds the VM image with the given ktcw-vm program. If ordinary users may not create user namespaces (Ubuntu since 23.10), builds it
# as root. MIRROR selects the Debian mirror if apt has none.
# If the cache lacks something, first imports the file or address KTCW_IMAGE_SOURCE, whose digest may be in KTCW_IMAGE_SHA256.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

program=$(realpath -- "${1:?usage: setup/images.sh PROGRAM [OPTIONS]}")
shift
[ -z "${MIRROR:-}" ] || set -- "$@" --mirror "$MIRROR"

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

[ "$EUID" -ne 0 ] || exec "$program" image build "$@"

# Part of the program's error message. tests/ordinary_user.rs checks that it is the same.
refusal='an unprivileged user cannot create the namespaces'

output=$(mktemp)
trap 'rm -f "$output"' EXIT
# Show everything except this error: building as root may still work.
status=0
{ "$program" image build "$@" 2>&1 >&3 | tee "$output" | sed -u "/$refusal/,\$d" >&2; } 3>&1 || status=$?
grep -q "$refusal" "$output" || exit "$status"
if ! command -v sudo >/dev/null; then
  sed -n "/$refusal/,\$p" "$output" >&2
  exit "$status"
fi
say "ordinary users may not create namespaces here; building the image as root (sudo may ask for your password)"
exec "$root/setup/for-user.sh" "$program" image build "$@"
