#!/usr/bin/env bash
# Usage: setup/install.sh PURPOSE…
# Runs `ktcw-vm setup` before ktcw-vm is compiled: that code is also a small program of its own. crates/host/src/setup/purpose.rs lists
# the purposes. This script installs only what cargo needs to compile that program.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# The import comes after the build of ktcw-vm, so a mistyped name would cost minutes. Once there is an image, its file may be gone.
check_image_file() {
  case $KTCW_IMAGE_SOURCE in http://* | https://*) return ;; esac
  [ -e "$KTCW_IMAGE_SOURCE" ] || has_image || die 2 "IMAGE: $(realpath -m -- "$KTCW_IMAGE_SOURCE") does not exist"
}

# Distributions have too old a Rust, so the user must install it. cargo itself refuses a version that is too old.
check_cargo() {
  command -v cargo >/dev/null || die "$EX_HOST" "cargo is missing: install Rust with rustup (https://rustup.rs), then open a new shell"
}

# install WHAT PACKAGE…
install() {
  command -v apt-get >/dev/null || die "$EX_HOST" "install $1 first"
  say "installing $1"
  as_root sh -c 'apt-get -qq update; DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends "$@"' sh "${@:2}" >/dev/null
}

has_linker() { command -v cc >/dev/null && [ -e "$(cc -print-file-name=crti.o)" ]; }

if imports_image; then check_image_file; fi
if [[ " $* " == *" run "* ]] && ! has_image && ! imports_image; then set -- "$@" image; fi

if [ -n "${KTCW_PROGRAM:-}" ]; then
  purposes=()
  for purpose; do [ "$purpose" = build ] || purposes+=("$purpose"); done
  [ "${#purposes[@]}" -gt 0 ] || exit 0
  "$KTCW_PROGRAM" --version >/dev/null 2>&1 || install "libvirt's library, which ktcw-vm is linked with" libvirt0
  exec "$KTCW_PROGRAM" setup "${purposes[@]}"
fi
check_cargo
has_linker || install "gcc and the headers of the C library, which cargo needs" gcc libc6-dev
cd "$root"
exec cargo run --quiet --locked --package ktcw-host -- "$@"
