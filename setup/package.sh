#!/usr/bin/env bash
# Usage: setup/package.sh PROGRAM DIRECTORY
# Packs a ktcw-vm with its manual and examples, as a Debian package and as a tar archive in DIRECTORY.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
program=$(realpath -- "${1:?usage: setup/package.sh PROGRAM DIRECTORY}") output=$(realpath -m -- "${2:?name a directory}")
cd "$root"
umask 022

name=ktcw-vm-$("$program" --version | cut -d ' ' -f 2)
# Cargo.toml names this directory.
share=dist/staging/share
rm -rf dist/staging
trap 'rm -rf dist/staging; rmdir --ignore-fail-on-non-empty dist' EXIT
mkdir -p "$output"

install -D --strip "$program" dist/staging/bin/ktcw-vm
for pair in bash:bash-completion/completions/ktcw-vm zsh:zsh/vendor-completions/_ktcw-vm fish:fish/vendor_completions.d/ktcw-vm.fish; do
  "$program" completions "${pair%:*}" | install -D -m 644 /dev/stdin "$share/${pair#*:}"
done
mkdir -p "$share/man/man1" "$share/doc/ktcw-vm"
# With the profile and features of `make test`, which has usually compiled it already.
cargo build --locked --workspace --profile test --example manual
"$target/debug/examples/manual" "$share/man/man1"
gzip -9 --no-name "$share"/man/man1/*
cp -r README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md LICENSE docs "$share/doc/ktcw-vm"
install -D -m 0644 -t "$share/doc/ktcw-vm/clients" clients/*.py
# The links lead to images in the cache.
find examples -mindepth 2 -type f -not -path '*cache*' -exec cp --parents --target-directory "$share/doc/ktcw-vm" {} +

tar --create --gzip --file "$output/$name-x86_64.tar.gz" --owner=0 --group=0 --sort=name --transform "s|^staging|$name|" -C dist staging
"$(setup/tool.sh cargo-deb)" --no-build --no-strip --compress-system --output "$output/"
