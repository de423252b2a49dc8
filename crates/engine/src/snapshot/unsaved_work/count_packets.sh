#!/bin/sh
# Prints this boot's ID, and how many packets the address $SENDER has sent to applications through this node, as to a load balancer.
# The first call after a boot starts the count. It leaves out the ports of SSH, etcd and the API server, broadcasts, and answers to the node.
set -eu
nft list table ip ktcw_visits >/dev/null 2>&1 || nft -f - <<RULES
table ip ktcw_visits {
  chain count {
    type filter hook prerouting priority mangle
    ip saddr $SENDER meta pkttype host ct direction original meta l4proto { tcp, udp } th dport != { 22, 2379-2381, 6443 } counter
  }
}
RULES
cat /proc/sys/kernel/random/boot_id
nft list table ip ktcw_visits | grep -o 'packets [0-9]*'
