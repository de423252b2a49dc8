#!/usr/bin/env bash
# Usage: tests/e2e/installed.sh
# Tests the files of `make dist` as docs/installing.md describes them: in a bare Debian container without systemd, Rust or Go, installs the
# package, imports the image from a web server on the loopback interface, and creates and verifies a cluster with every add-on.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
cd "$root"

if [ "$EUID" -ne 0 ]; then
  as_root "$root/tests/e2e/installed.sh"
  exit
fi
[ -e dist/SHA256SUMS ] || die 2 "dist/ is missing or incomplete; run: make dist"

# A chroot would not do: entering the mount namespace of the private libvirt would leave it.
enter_container() {
  mount --bind "$1" "$1"
  cd "$1"
  mount -t proc proc proc
  mount --rbind /sys sys
  mount --rbind /dev dev
  mount -t tmpfs tmpfs run
  pivot_root . mnt
  hash -r
  umount --lazy /mnt
  cd /root
}

install_and_use() {
  if command -v cargo go make; then return 1; fi
  SECONDS=0
  { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends ./ktcw-vm_*.deb; } >apt.log 2>&1 ||
    { tail -n 30 apt.log && return 1; }
  echo "installed the package after $SECONDS s"
  ktcw-vm image import "$1"
  echo "imported the image after $SECONDS s"
  if grep -q KTCW_FAIL_AT /usr/bin/ktcw-vm; then echo "the packaged program has failpoints" && return 1; fi
  ls /usr/share/man/man1/ktcw-vm-up.1.gz /usr/share/bash-completion/completions/ktcw-vm

  ktcw-vm up --etcd 1 --workers 1 --no-golden
  ktcw-vm kubectl create service loadbalancer web --tcp 80
  ktcw-vm kubectl autoscale --namespace kube-system deployment coredns --min 2 --max 2
  ktcw-vm kubectl create -f - <<<'{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"}}'
  for command in status verify; do
    ktcw-vm "$command" 2>&1 | tee output
    [ "$(grep -c 'needs the add-on' output)" = 3 ]
  done
  ktcw-vm up --addons metrics,network-policies,load-balancer --no-golden
  ktcw-vm kubectl wait service/web --for 'jsonpath={.status.loadBalancer.ingress}' --timeout 10m
  ktcw-vm verify
  ktcw-vm down --yes
  ktcw-vm libvirt stop
  [ ! -e /var/lib/ktcw-vm/libvirt ]
}

work=$(mktemp -d "$target/installed.XXXXXX")
python3 -u -m http.server --bind 127.0.0.1 --directory dist 0 >"$work/server.log" 2>&1 &
server=$!
trap 'kill "$server"; rm -rf --one-file-system -- "$work"' EXIT

eval "$(apt-config shell http_proxy Acquire::http::Proxy https_proxy Acquire::https::Proxy)"
export http_proxy https_proxy
# shellcheck disable=SC2016  # apt's own placeholder
mirror=${MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | sed -n 1p)}
unshare --mount mmdebstrap --quiet --mode=root --variant=minbase --skip=check/qemu trixie "$work/root" "$mirror" </dev/null
cp dist/*.deb "$work/root/root"
cp /etc/hosts "$work/root/etc"
# As in Debian's container images, packages start no daemons.
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$work/root/usr/sbin/policy-rc.d"

url=$(grep -om 1 'http://[0-9.:]*/' "$work/server.log")$(basename dist/*-image-x86_64.tar.gz)
# The end of the PID namespace ends all daemons and VMs.
timeout --signal=KILL 3600 unshare --mount --pid --fork --kill-child \
  env -i PATH=/usr/sbin:/usr/bin HOME=/root http_proxy="${http_proxy:-}" https_proxy="${https_proxy:-}" no_proxy=127.0.0.1 bash -euo pipefail \
  -c "$(declare -f enter_container install_and_use); enter_container \"\$1\"; install_and_use \"\${@:2}\"" \
  bash "$work/root" "$url" </dev/null
say "the package and the image work without a checkout or compilers"
