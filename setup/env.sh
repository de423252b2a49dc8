# Common variables and functions. The scripts in setup/ and tests/ source this file.
# shellcheck shell=bash

# On Debian, the PATH of an ordinary user lacks the directories of libvirtd, ip, dnsmasq and mke2fs. Tests set the root.
PATH=$PATH:${KTCW_SYSTEM_ROOT:-}/usr/sbin:${KTCW_SYSTEM_ROOT:-}/sbin
export PATH
HOME=${HOME:-$(getent passwd "$EUID" | cut -d: -f6)}
export HOME

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)
target=${CARGO_TARGET_DIR:-$root/target}
# The cache directory of ktcw-vm (crates/image/src/cache.rs). setup/tool.sh uses it too. `make clean` does not delete it.
# shellcheck disable=SC2034  # used by the scripts that source this
cache=${KTCW_CACHE_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/ktcw-vm}
case $target in /*) ;; *) target=$root/$target ;; esac

# ktcw-vm reads the mirror from a variable, because its URL may have a password.
MIRROR=${MIRROR:-${KTCW_MIRROR:-}}
[ -z "$MIRROR" ] || export KTCW_MIRROR=$MIRROR

# Runs a private libvirt. The tests need several.
# shellcheck disable=SC2034
daemons=$root/crates/commands/src/hosts/private_libvirt/daemons.sh

# Host requirements not met: the same exit code as ktcw-vm's (EX_UNAVAILABLE in sysexits.h).
readonly EX_HOST=69

say() { printf '%s: %s\n' "${0##*/}" "$*" >&2; }
die() {
  local code=$1
  shift
  say "$@"
  exit "$code"
}

# The same settings as `ktcw-vm image build` (crates/image/src/go.rs), to share its compiler cache.
use_image_go_settings() {
  command -v go >/dev/null || die "$EX_HOST" "this needs Go, because it compiles a program: https://go.dev/doc/install"
  export CGO_ENABLED=0 GOOS=linux GOARCH=amd64 GOAMD64=v1 GOWORK=off GOGC=400 GOFLAGS=-gcflags=all=-dwarf=false
  # Some distributions keep their Go from downloading the newer version that a module requires.
  [ "${GOTOOLCHAIN:-local}" != local ] || export GOTOOLCHAIN=auto
}

# Whether a VM image was built or imported, of any version.
has_image() { [ -n "$(find "$cache/images" -maxdepth 2 -name image.json -print -quit 2>/dev/null)" ]; }

# Whether the VM image comes from a file or an address: make up IMAGE=…
imports_image() { [ -n "${KTCW_IMAGE_SOURCE:-}" ]; }

# built_program NAME: the path of the newest etcd, hyperkube or pause that `ktcw-vm image build` has compiled.
# An imported image has the first two.
built_program() {
  local newest
  newest=$(find "$cache/stages" -mindepth 2 -maxdepth 2 -path "*/$1-*/$1" -printf '%T@ %p\n' 2>/dev/null | sort -n | tail -n 1) || true
  [ -n "$newest" ] || newest=$(find "$cache/images" -path "*/bin/$1" -printf '%T@ %p\n' 2>/dev/null | sort -n | tail -n 1) || true
  [ -n "$newest" ] || die 1 "no $1 in $cache; run: make images"
  echo "${newest#* }"
}

# Whether a browser is installed or apt can install one. Ubuntu only has a snap, which cannot read the tests' files.
browser_available() {
  if [ -n "${CI:-}" ] || ! command -v apt-cache >/dev/null || command -v chromium chromium-browser google-chrome >/dev/null; then return 0; fi
  grep -q '^ *Candidate: [0-9]' <(apt-cache policy chromium 2>/dev/null)
}

# Runs a command as root, with the variables for directories, files and proxies that sudo would remove.
as_root() {
  if [ "$EUID" -eq 0 ]; then
    "$@"
    return
  fi
  command -v sudo >/dev/null || die "$EX_HOST" "'$*' needs root, but sudo is not installed: run make as root"
  local name
  local -a keep=("PATH=$PATH" "HOME=$HOME")
  for name in "${!XDG_@}" "${!KTCW_@}" "${!GO@}" "${!CARGO_@}" KUBECONFIG MIRROR CI NO_COLOR RUST_LOG TERM DEBIAN_FRONTEND \
    http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY; do
    # sudo logs its arguments, and a URL may have a password.
    [[ $name != *MIRROR || ${!name:-} != *@* ]] || continue
    [ -z "${!name+set}" ] || keep+=("$name=${!name}")
  done
  # pip's settings may have a password, so they stay off the command line.
  local pip
  pip=$(IFS=, && echo "${!PIP_*}")
  sudo ${pip:+"--preserve-env=$pip"} -- env "${keep[@]}" "$@"
}
