# shellcheck shell=bash
# Prints facts about a host, each after a line "@@ NAME". Changes nothing. $1: the directory of the storage pools.
# $2: a command that tests libfaketime. $3: one that prints the routes of other tables than the main one.
section() { printf '\n@@ %s\n' "$1"; }
optional() {
  section "$1"
  "${@:2}" 2>/dev/null || true
}

inspect() {
  local pools=$1 program
  optional time date +%s%3N
  optional architecture uname -m
  optional boot-id cat /proc/sys/kernel/random/boot_id
  optional os-release cat /etc/os-release
  optional cpuinfo sed '/^$/q' /proc/cpuinfo
  optional routes cat /proc/net/route
  optional policy-routes sh -c "$3"
  optional faketime sh -c "$2 && echo works"
  section missing
  for program in virsh qemu-img dnsmasq ip bridge nft ping wg; do command -v "$program" >/dev/null || echo "$program"; done
  PATH=$PATH:/usr/libexec command -v qemu-system-x86_64 qemu-kvm >/dev/null || echo qemu-system-x86_64
  command -v libvirtd virtqemud >/dev/null || echo libvirtd
  while [ ! -e "$pools" ]; do pools=$(dirname "$pools"); done
  optional free-disk df --block-size=1M --output=avail "$pools"
}
