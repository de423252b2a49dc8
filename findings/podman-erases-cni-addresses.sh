#!/usr/bin/env bash
# Debian 12's podman 4.3.1+ds1-8+deb12u1+b3 and containernetworking-plugins 1.1.1+ds1-3+b5. Needs apt for Debian 12, and jq.
#
# Merely installing podman makes every boot erase the state of the CNI plugin host-local, also for the networks of other container
# runtimes: its tmpfiles.d entry empties /var/lib/cni/networks. host-local then starts again at the first address.
#
# Seen: "10.9.0.2/24 10.9.0.3/24 10.9.0.2/24" for three containers, with the clean-up of a boot before the third.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf -- "$work"' EXIT
cd "$work"
apt-get -qq download podman=4.3.1+ds1-8+deb12u1+b3 containernetworking-plugins=1.1.1+ds1-3+b5 systemd-standalone-tmpfiles=252.39-1~deb12u2 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" root; done

assign() {
  jq -n --arg dir "$work/root/var/lib/cni/networks" \
    '{cniVersion: "1.0.0", name: "not-podman", ipam: {type: "host-local", subnet: "10.9.0.0/24", dataDir: $dir}}' |
    CNI_COMMAND=ADD CNI_CONTAINERID=$1 CNI_NETNS=/dev/null CNI_IFNAME=eth0 CNI_PATH=. root/usr/lib/cni/host-local | jq -r '.ips[0].address'
}

seen="$(assign a) $(assign b)"
root/bin/systemd-tmpfiles --root="$work/root" --boot --remove --prefix=/var/lib/cni
seen+=" $(assign c)"
echo "$seen"
[ "$seen" = "10.9.0.2/24 10.9.0.3/24 10.9.0.2/24" ]
