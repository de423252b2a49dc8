#!/usr/bin/env bash
# Usage: setup/baseline.sh COMMIT
# Builds the program and the VM image of another commit for `make compare`, and prints the path of a script that runs that program.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# A name such as HEAD~1 moves, so the cache uses the hash.
commit=$(git -C "$root" rev-parse --verify --short=12 "${1:?usage: setup/baseline.sh COMMIT}^{commit}")
work=$cache/baseline-$commit
if [ ! -x "$work/program" ]; then
  say "building $commit; this takes a few minutes"
  mkdir -p "$work/source"
  git -C "$root" archive "$commit" | tar --extract --directory "$work/source"
  # The program waits for VMs, so a debug build is as fast as a release build.
  cargo build --locked --manifest-path "$work/source/Cargo.toml" --target-dir "$work/target" --bin ktcw-vm
  install "$work/target/debug/ktcw-vm" "$work/program"
  rm -rf -- "${work:?}"/{source,target}
fi
printf '#!/usr/bin/env bash\nKTCW_CACHE_DIR=%q exec %q "$@"\n' "$work/cache" "$work/program" >"$work/ktcw-vm"
chmod +x "$work/ktcw-vm"
KTCW_CACHE_DIR=$work/cache "$root/setup/images.sh" "$work/program" >&2
echo "$work/ktcw-vm"
