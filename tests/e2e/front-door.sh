#!/usr/bin/env bash
# Usage: tests/e2e/front-door.sh DIR COMMAND…
# Tests `make up`, `make verify` and `make down` as the README shows them, and that `make down` leaves nothing behind.
# Runs COMMAND while the cluster exists. The variable ARGS has further options for `make up`.
# Uses the program KTCW_PROGRAM, new directories in DIR and a private libvirt.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
cd "$root"

dir=${1:?usage: tests/e2e/front-door.sh DIR COMMAND…}
shift
[ ! -e "$dir" ] || die 2 "$dir already exists"
mkdir -p "$dir"
export KTCW_NETNS=ktcw-door-$$ KTCW_LIBVIRT_DIR=$dir/libvirt XDG_STATE_HOME=$dir/state KUBECONFIG=$dir/kubeconfig
unset KTCW_CLUSTER KTCW_CONNECT KTCW_STATE_DIR MAKEFLAGS SIZE VERSIONS

private() { "$daemons" "$KTCW_NETNS" "$KTCW_LIBVIRT_DIR" "$@"; }

finish() {
  local status=$?
  trap - EXIT
  if [ -e "/run/netns/$KTCW_NETNS" ]; then
    [ -z "${KTCW_E2E_ARTEFACTS:-}" ] || timeout 120 bin/ktcw-vm support bundle "$KTCW_E2E_ARTEFACTS/front-door.tar.gz" || true
    timeout 120 bin/ktcw-vm down --yes || true
    private stop || say "the private libvirt of $KTCW_NETNS did not stop"
  fi
  rm -rf -- "$dir"
  exit "$status"
}
trap finish EXIT

# Use a private libvirt even if the host has one.
if [ -d /run/systemd/system ] || [ -S /run/libvirt/libvirt-sock ]; then private start; fi

# Invalid settings must be rejected before the image build, which would create its cache directory.
if KTCW_CACHE_DIR=$dir/no-image make up SIZE="--etcd 2"; then die 1 "make up accepted an even number of etcd members"; fi
[ ! -e "$dir/no-image" ] || die 1 "make up started an image build despite invalid settings"

make up
unset ARGS
[ -e "/run/netns/$KTCW_NETNS" ] || die 1 "make up did not use the private libvirt"
make verify
# The same environment as `make shell`.
PATH="$root/bin:$PATH" bin/ktcw-vm libvirt exec -- ktcw-vm kubectl get --raw /readyz
echo
# From another directory and outside of that environment: relative paths and the proxy must work.
(cd "$dir" && "$root/bin/ktcw-vm" support bundle here.tar.gz && [ -s here.tar.gz ])
bin/ktcw-vm proxy --listen 127.0.0.1:0 >"$dir/proxy.log" &
proxy=$!
# shellcheck disable=SC2016
timeout 60 sh -c 'until grep -q "curl --cacert" "$1"; do sleep 0.1; done' sh "$dir/proxy.log"
eval "$(grep -o 'curl --cacert .*' "$dir/proxy.log") --silent --show-error --max-time 30" >"$dir/proxy.answer"
kill "$proxy"
wait "$proxy" || true
grep -q '"code": 403' "$dir/proxy.answer" || die 1 "unexpected answer from the proxy: $(cat "$dir/proxy.answer")"
bin/ktcw-vm libvirt exec -- "$@"
make down
[ ! -e "/run/netns/$KTCW_NETNS" ] || die 1 "make down left namespace $KTCW_NETNS"
[ ! -e "$KTCW_LIBVIRT_DIR" ] || die 1 "make down left $(find "$KTCW_LIBVIRT_DIR" | head -n 5 | paste -sd ' ')"
left=$(find "$XDG_STATE_HOME" -type f 2>/dev/null | head -n 5 | paste -sd ' ')
[ -z "$left" ] || die 1 "make down left $left"
say "make up, make verify and make down work and leave nothing behind"
