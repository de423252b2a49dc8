#!/usr/bin/env bash
# Simulates physical hosts for tests. Each has its own network, mount and UTS namespace, libvirt and SSH server. A bridge in the caller's
# network namespace connects them; the caller is 10.99.0.1, and host number N is 10.99.0.(10+N), named nucN. Run it as root, in a network
# namespace of your own.
#
#   hosts.sh DIR power-on N      creates or boots a host; log in as root with the key DIR/key
#   hosts.sh DIR power-off N     pulls its plug: its link goes down and all its processes are killed
#   hosts.sh DIR unplug N        pulls its network cable
#   hosts.sh DIR plug N          connects the cable again
#   hosts.sh DIR new-key N       gives it another SSH host key, as a reinstallation does
#   hosts.sh DIR exec N CMD…     runs a command on it, even if it is unplugged
#   hosts.sh DIR power-off-all   pulls the plugs of all hosts; works in any namespace
#   hosts.sh DIR remove          also deletes DIR
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

usage() { sed -n '6,13s/^# *//p' "$0" >&2 && exit 2; }
[ $# -ge 2 ] || usage
dir=$(realpath -m "$1") verb=$2
shift 2

select_host() {
  [[ $1 =~ ^[1-9]$ ]] || usage
  number=$1 name=nuc$1 home=$dir/nuc$1 port=lan-nuc$1
  namespace=ktcw-nuc$1-$(cksum <<<"$dir" | cut -d ' ' -f 1)
}

private() { "$here/../../crates/commands/src/hosts/private_libvirt/daemons.sh" "$namespace" "$home/libvirt" "$@"; }

create_lan() {
  [ -e "$dir/key" ] || ssh-keygen -q -t ed25519 -N '' -C '' -f "$dir/key"
  ip link show dev lan >/dev/null 2>&1 && return
  ip link add lan address 02:99:00:00:00:01 type bridge
  ip address add 10.99.0.1/24 dev lan
  ip link set dev lan up
}

new_key() {
  rm -f "$home"/host_key{,.pub}
  ssh-keygen -q -t ed25519 -N '' -C '' -f "$home/host_key"
}

# Runs in a new UTS namespace. A real host has processors of its own, and answers in time however busy the others are. So the SSH server
# gets a high priority, and a key exchange that costs little. Logins get a home directory of their own: the startup files of the real
# root may be slow, and a power cut must not interrupt what they run.
boot() {
  hostname "$name"
  private start
  mkdir -p /run/sshd /run/wireguard
  private exec mount -t tmpfs tmpfs /run/wireguard
  private exec nice -n -10 "$(command -v sshd)" -f /dev/null -h "$home/host_key" -E "$home/sshd.log" -o PidFile=none \
    -o "AuthorizedKeysFile=$dir/key.pub" -o StrictModes=no -o UsePAM=no -o PasswordAuthentication=no -o MaxStartups=100 \
    -o KexAlgorithms=curve25519-sha256 -o "SetEnv=HOME=$home" -o PermitUserRC=no
}

power_on() {
  [ ! -e "/run/netns/$namespace" ] || return 0
  mkdir -p "$home"
  { flock 9 && create_lan; } 9>"$dir/lock"
  [ -e "$home/host_key" ] || new_key
  ip netns add "$namespace"
  ip link add "$port" master lan type veth peer name eth0 address "02:99:00:00:00:1$number" netns "$namespace"
  ip -n "$namespace" address add "10.99.0.1$number/24" dev eth0
  ip -n "$namespace" link set dev eth0 up
  # The daemons must not keep the caller's pipes open.
  unshare --uts setsid "$here/hosts.sh" "$dir" boot "$number" </dev/null >>"$home/boot.log" 2>&1 || { cat "$home/boot.log" >&2 && exit 1; }
  ip link set dev "$port" up
}

# The namespace contains only processes that `boot` has started. They are stopped first, so that none sees another one die.
power_off() {
  local pids
  [ -e "/run/netns/$namespace" ] || return 0
  ip -n "$namespace" link set dev eth0 down 2>/dev/null || true
  for _ in $(seq 300); do
    mapfile -t pids < <(ip netns pids "$namespace")
    [ "${#pids[@]}" -gt 0 ] || break
    kill -STOP "${pids[@]}" 2>/dev/null || true
    kill -KILL "${pids[@]}" 2>/dev/null || true
    sleep 0.1
  done
  ip -n "$namespace" link delete eth0 2>/dev/null || true
  ip netns delete "$namespace"
}

if [ "$verb" = power-off-all ] || [ "$verb" = remove ]; then
  for n in $(seq 9); do select_host "$n" && power_off; done
  [ "$verb" = remove ] || exit 0
  if [ "$(cat /sys/class/net/lan/address 2>/dev/null)" = 02:99:00:00:00:01 ]; then ip link delete lan; fi
  rm -rf -- "${dir:?}"/{nuc[1-9],key,key.pub,lock}
  [ ! -d "$dir" ] || rmdir "$dir"
  exit
fi
select_host "${1:-}"
case $verb in
  power-on) power_on ;;
  boot) boot ;;
  power-off) power_off ;;
  unplug) ip link set dev "$port" nomaster ;;
  plug) ip link set dev "$port" master lan ;;
  new-key) new_key ;;
  exec) private exec "${@:2}" ;;
  *) usage ;;
esac
