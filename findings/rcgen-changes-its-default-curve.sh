#!/usr/bin/env bash
# rcgen 0.14.12: KeyPair::generate() returns a key on the curve P-384, and 0.14.10 returns one on P-256. Cargo treats the two releases as
# compatible, so `cargo update` changes the curve of new certificates. KeyPair::generate_for() is safe.
#
# Seen:
#   0.14.10: PKCS_ECDSA_P256_SHA256
#   0.14.12: PKCS_ECDSA_P384_SHA384
#
# Needs cargo and a C compiler.
set -euo pipefail
expected=$(sed -n 's/^#   //p' "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cargo init --quiet --vcs none --name curve
cat >src/main.rs <<'RUST'
fn main() {
    let key = rcgen::KeyPair::generate().unwrap();
    println!("{:?}", key.algorithm());
}
RUST

seen=$(for version in 0.14.10 0.14.12; do
  cargo add --quiet "rcgen@=$version"
  echo "$version: $(cargo run --quiet)"
done)
echo "$seen"
[ "$seen" = "$expected" ]
