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
share=dist/staging/share
rm -rf dist
trap 'rm -rf dist/staging' EXIT

install -D --strip "$program" dist/staging/bin/ktcw-vm
for pair in bash:bash-completion/completions/ktcw-vm zsh:zsh/vendor-completions/_ktcw-vm fish:fish/vendor_completions.d/ktcw-vm.fish; do
  "$program" completions "${pair%:*}" | install -D -m 644 /dev/stdin "$share/${pair#*:}"
done
mkdir -p "$share/man/man1" "$share/doc/ktcw-vm"
# With the profile and features of `make test`, which has usually compiled it already.
cargo build --locked --workspace --profile test --example manual
"$target/debug/examples/manual" "$share/man/man1"
gzip -9 --no-name "$share"/man/man1/*
cp -r README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md LICENSE clients docs "$share/doc/ktcw-vm"
# The links lead to images in the cache.
find examples -mindepth 2 -type f -not -path '*cache*' -exec cp --parents --target-directory "$share/doc/ktcw-vm" {} +

tar --create --gzip --file "dist/$name-x86_64.tar.gz" --owner=0 --group=0 --sort=name --transform "s|^staging|$name|" -C dist staging
"$(setup/tool.sh cargo-deb)" --no-build --no-strip --compress-system --output dist/
"$program" image export "dist/$name-image-x86_64.tar.gz" "$@"
"$program" image list --sbom >"dist/$name-image-sbom.json"
cargo tree --locked --edges normal --prefix none --format '{p} {l}' | sed -E 's/ \((\*|\/[^)]*|proc-macro)\)//g' | sort -u >"dist/$name-crates.txt"

(cd dist && sha256sum ktcw-vm* >SHA256SUMS && du -h ktcw-vm* SHA256SUMS)
