# Prepares a new network and mount namespace, and keeps it until standard input is closed. relay.rs explains the rules and sets their
# variables. Standard input is a socket to ktcw-vm, and standard output is its program file, which may no longer have a name.
#
# Arguments: pairs of a file, and the path at which it must appear.
# shellcheck shell=bash disable=SC2154
set -eu
PATH=$PATH:/usr/sbin:/sbin
exec 3<&1 >/dev/null

# intercept FAMILY ADDRESS NETWORK [FLAG OF THE ADDRESS]
intercept() {
  ip address add "$2" dev lo "${@:4}"
  ip route add local "$3" dev lo src "$2"
  nft "table $1 ktcw {
    chain hold {
      type filter hook output priority raw
      meta mark 0 tcp flags & (syn | ack) == syn meta mark set $HELD
      meta mark 0 meta l4proto 17 meta mark set $HELD
      meta mark $HELD notrack
    }
    chain discard {
      type filter hook prerouting priority raw
      meta mark $HELD drop
    }
    chain release {
      type nat hook output priority -100
      meta mark $ACCEPTED meta l4proto 6 dnat to :$ACCEPTED
      meta mark $REFUSED meta l4proto 6 dnat to :$REFUSED
    }
  }"
}

replace_files() {
  while [ $# -gt 0 ]; do
    [ ! -e "$2" ] || [ "$1" -ef "$2" ] || mount --no-mtab --bind "$1" "$2"
    shift 2
  done
}

ip link set lo up
intercept ip "$ADDRESS_V4" 0.0.0.0/0
if grep -qs lo /proc/self/net/if_inet6; then intercept ip6 "$ADDRESS_V6" ::/0 nodad; fi
replace_files "$@"
# shellcheck disable=SC2086  # several words
/proc/self/fd/3 $SEND_SOCKETS

# A mount ends when the host replaces the file below it, as DHCP and VPN clients do. Above 128, `read` has timed out.
while read -r -t 0.2 || [ $? -gt 128 ]; do replace_files "$@" 2>/dev/null || true; done
