#!/usr/bin/env bash
# Usage: setup/dist.sh [--kubernetes VERSION] [--etcd-version VERSION]
# Replaces dist/ with the files of a release.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"
umask 022

# Without --workspace or a test target, so that the feature `testing` and its failpoints stay off.
cargo build --locked --release --bin ktcw-vm
program=$target/release/ktcw-vm
setup/images.sh "$program" "$@"
name=ktcw-vm-$("$program" --version | cut -d ' ' -f 2)
rm -rf dist
setup/package.sh "$program" dist
"$program" image export "dist/$name-image-x86_64.tar.gz" --addons metrics,network-policies,load-balancer,ingress "$@"
"$program" image list --sbom >"dist/$name-image-sbom.json"
cargo tree --locked --edges normal --prefix none --format '{p} {l}' | sed -E 's/ \((\*|\/[^)]*|proc-macro)\)//g' | sort -u >"dist/$name-crates.txt"

(cd dist && sha256sum ktcw-vm* >SHA256SUMS && du -h ktcw-vm* SHA256SUMS)
