# shellcheck shell=bash
# Measures the paths to other addresses with ping. Changes nothing.

# passes ADDRESS BYTES SECONDS: whether an IP packet of this size is answered without being fragmented.
passes() { ping -n -q -c 1 -i 0.2 -w "$3" -M 'do' -s "$(($2 - 28))" "$1" >/dev/null 2>&1; }

# Prints the largest packet that reaches all addresses, up to $1 bytes. A switch drops larger ones without an error, so this
# searches for the size. If an address answers no ping at all, the MTU of the interface counts.
path_mtu() {
  local high=$1 address device own low middle
  for address in "${@:2}"; do
    device=$(ip -o route get "$address" | sed -n 's/.* dev \([^ ]*\).*/\1/p')
    own=$(ip -o link show dev "$device" | sed -n 's/.* mtu \([0-9]*\).*/\1/p')
    if [ "$own" -lt "$high" ]; then high=$own; fi
    low=576
    if passes "$address" "$high" 1 || ! passes "$address" "$low" 1; then continue; fi
    while [ "$low" -lt "$high" ]; do
      middle=$(((low + high + 1) / 2))
      if passes "$address" "$middle" 1; then low=$middle; else high=$((middle - 1)); fi
    done
  done
  echo "$high"
}

# Prints "ADDRESS none" or "ADDRESS small" for each address that packets of $1 bytes do not reach.
find_broken_links() {
  local address
  for address in "${@:2}"; do
    if passes "$address" "$1" 4; then continue; fi
    if passes "$address" 84 1; then echo "$address small"; else echo "$address none"; fi
  done
}
