#!/usr/bin/env bash
# Usage: tests/e2e/front-door.sh COMMAND…
# Tests `make up`, `make verify` and `make down` as the README shows them, and that `make down` leaves nothing behind.
# Runs COMMAND while the cluster exists. The runner of the VM tests starts this script, points ktcw-vm at its sandbox, and cleans up.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
cd "$root"

dir=${KTCW_E2E_SANDBOX:?start this with: setup/e2e.sh run make_up::}
mkdir -p "$dir"
unset MAKEFLAGS SIZE VERSIONS
# On other hosts, `make up` must find out by itself that KVM does not work.
export ARGS=
if [ "$KTCW_E2E_MODE" = kvm ] || [ -n "$KTCW_E2E_REQUESTED_MODE" ]; then ARGS="--accel tcg"; fi
export KTCW_E2E_MODE=tcg

# Use a private libvirt even if the host has one.
if [ -d /run/systemd/system ] || [ -S /run/libvirt/libvirt-sock ]; then "$daemons" "$KTCW_NETNS" "$KTCW_LIBVIRT_DIR" start; fi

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
make down </dev/null
[ ! -e "/run/netns/$KTCW_NETNS" ] || die 1 "make down left namespace $KTCW_NETNS"
[ ! -e "$KTCW_LIBVIRT_DIR" ] || die 1 "make down left $(find "$KTCW_LIBVIRT_DIR" | head -n 5 | paste -sd ' ')"
left=$(find "$XDG_STATE_HOME" -type f 2>/dev/null | head -n 5 | paste -sd ' ')
[ -z "$left" ] || die 1 "make down left $left"
say "make up, make verify and make down work and leave nothing behind"
