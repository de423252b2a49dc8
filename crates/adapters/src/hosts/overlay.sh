# shellcheck shell=bash disable=SC2154
# Connects one computer to a cluster's network. All functions are idempotent.
# The caller sets: vxlan and tunnel (names of the devices), vni, vxlan_port.

exists() { ip link show dev "$1" >/dev/null 2>&1; }
has() { [[ $(ip -d -o link show dev "$1" 2>/dev/null) == *"$2"* ]]; }
require_root() { [ "$EUID" = 0 ] || exit 77; }

# The VNI comes from the cluster's instance ID, so it proves ownership.
is_ours() { has "$vxlan" "vxlan id $vni "; }

# create_tunnel ADDRESS PORT MTU: prints the public key. The private key never leaves the kernel or wireguard-go. The public one is
# also the device's alias, which every user can read.
create_tunnel() {
  if ! has "$tunnel" " alias "; then
    require_root
    if ! exists "$tunnel" && ! ip link add "$tunnel" type wireguard 2>/dev/null; then
      command -v wireguard-go >/dev/null || { echo "the kernel has no WireGuard, and wireguard-go is not installed" >&2 && exit 1; }
      setsid wireguard-go "$tunnel" </dev/null >/dev/null 2>&1
    fi
    wg genkey | wg set "$tunnel" private-key /dev/stdin listen-port "$2"
    ip address replace "$1" dev "$tunnel"
    ip link set dev "$tunnel" mtu "$3" up
    ip link set dev "$tunnel" alias "$(wg show "$tunnel" public-key)"
  fi
  ip -o link show dev "$tunnel" | sed 's/.* alias //'
}

# add_tunnel_peer KEY ENDPOINT ADDRESS
add_tunnel_peer() { wg set "$tunnel" peer "$1" endpoint "$2" allowed-ips "$3/32"; }

# keep_tunnel_peers ADDRESS…: removes all others. A rebooted host has a new key, which has taken over the address of the old one.
keep_tunnel_peers() {
  local key address
  wg show "$tunnel" allowed-ips | while read -r key address; do
    [[ " $* " == *" ${address%/32} "* ]] || wg set "$tunnel" peer "$key" remove
  done
}

# connect MTU ADDRESS PEER…: broadcasts go to every peer; the device learns where single MAC addresses are.
connect() {
  local mtu=$1 own=$2 peer known sources=$2
  shift 2
  if exists "$vxlan" && ! is_ours; then
    echo "interface $vxlan belongs to another cluster of the same name; if that is gone: sudo ip link delete $vxlan" >&2
    exit 1
  fi
  if exists "$vxlan" && ! has "$vxlan" " local $own "; then ip link delete "$vxlan"; fi
  if ! exists "$vxlan"; then
    ip link add "$vxlan" type vxlan id "$vni" dstport "$vxlan_port" local "$own"
    echo changed
  fi
  known=$(bridge fdb show dev "$vxlan" | sed -n 's/^00:00:00:00:00:00 dst \([0-9.]*\).*/\1/p')
  for peer in $known; do
    [[ " $* " == *" $peer "* ]] || bridge fdb del 00:00:00:00:00:00 dev "$vxlan" dst "$peer"
  done
  for peer in "$@"; do
    bridge fdb append 00:00:00:00:00:00 dev "$vxlan" dst "$peer"
    sources+=", $peer"
  done
  # VXLAN accepts packets from any sender. This rule also fences off a host that was removed as lost.
  local packets="udp dport $vxlan_port @th,96,24 $vni" unencrypted=''
  if exists "$tunnel"; then unencrypted="$packets iifname != $tunnel drop"; fi
  nft -f - <<RULES
table ip ktcw_$vxlan
delete table ip ktcw_$vxlan
table ip ktcw_$vxlan {
  chain input {
    type filter hook input priority -10; policy accept;
    $packets ip saddr != { $sources } drop
    $unencrypted
  }
}
RULES
  ip link set dev "$vxlan" mtu "$mtu" up
}

# Keeps the devices of another cluster with the same name.
disconnect() {
  if exists "$vxlan" && ! is_ours; then return; fi
  if ! exists "$vxlan" && ! exists "$tunnel"; then return; fi
  require_root
  printf 'table ip %s\ndelete table ip %s\n' "ktcw_$vxlan" "ktcw_$vxlan" | nft -f -
  if exists "$tunnel"; then ip link delete "$tunnel"; fi
  if exists "$vxlan"; then ip link delete "$vxlan"; fi
}
