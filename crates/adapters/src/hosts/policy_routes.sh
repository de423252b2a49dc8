# shellcheck shell=sh
# Asks the kernel where packets would go, if the host has tables besides the main one. VPNs such as Tailscale have their own.
# Rules decide whether a table counts, and a route in it may have exceptions, so listing the tables is not enough.
# The caller defines the function candidates, which prints one address in each network that a cluster could get.
PATH=$PATH:/usr/sbin:/sbin

# A default route in such a table counts only for the candidates that a rule leads to it, and only if it does not also take the
# packets for the internet: then no choice would be better. 203.0.113.1 is for documentation (RFC 5737). No packet is sent to it.
if ip -4 route show table all | grep -q '^default.* table ' && ! ip route get 203.0.113.1 2>&1 | grep -q ' table '; then
  candidates | sed 's/^/route get /' | ip -force -batch - | grep ' table '
fi

# For the other routes of those tables, ask about the start of each, and about every candidate.
starts=$(ip -4 route show table all | sed -n '/ table local/d; / table /s/^\([0-9][0-9.]*\).*/\1/p')
[ -z "$starts" ] || { echo "$starts"; candidates; } | sed 's/^/route get fibmatch /' | ip -force -batch - | sort -u
