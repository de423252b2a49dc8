#!/usr/bin/env bash
# Usage: setup/align.sh
# Raises each library that the Go modules of the VM image share to the newest version that one of them requires. Go reuses a compiled
# package only if it and everything that it imports have the same versions.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root/images"

modules=(hyperkube etcd coredns runtime storage)

# Prints LIBRARY VERSION for each requirement of these modules.
requirements() { awk '/^\t/ && $2 ~ /^v[0-9]/ && !/=>/ { print $1, $2 }' "${@/%//go.mod}"; }

# A raised library may require newer versions of others.
for _ in 1 2 3 4 5; do
  # With a tilde, `sort -V` puts a pre-release before its release.
  newest=$(requirements "${modules[@]}" | sed -E 's/( v[0-9.]+)-/\1~/' | sort -k1,1 -k2,2Vr | awk '!seen[$1]++' | tr '~' -)
  changed=no
  for module in "${modules[@]}"; do
    mapfile -t edits < <(awk 'NR == FNR { newest[$1] = $2; next } $2 != newest[$1] { print "-require=" $1 "@" newest[$1] }' \
      <(echo "$newest") <(requirements "$module"))
    [ "${#edits[@]}" -gt 0 ] || continue
    say "$module: raising ${#edits[@]} libraries"
    go -C "$module" mod edit "${edits[@]}"
    go -C "$module" mod tidy
    changed=yes
  done
  [ "$changed" = yes ] || exit 0
done
die 1 "the versions still differ after five rounds; see git diff"
