#!/usr/bin/env bash
# Usage: fuzz/run.sh [TARGET…]
# Runs the fuzz targets one after the other, for SECONDS_IN_ALL seconds in total (default: 300). Inputs that fail are saved in
# fuzz/artifacts; to reproduce a failure, run `fuzz/run.sh TARGET fuzz/artifacts/FILE`. libFuzzer needs a C++ compiler. Neither nightly
# Rust nor cargo-fuzz is needed, because stable rustc has the coverage flags.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

target_dir=${CARGO_TARGET_DIR:-$PWD/target}
triple=$(rustc -vV | sed -n 's/^host: //p')
# The flags of cargo-fuzz, without a sanitizer, because the parsers have no unsafe code. With --target, cargo does not apply them to
# build scripts.
flags="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4"
flags+=" -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table"
flags+=" -Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=16"
RUSTFLAGS=$flags CARGO_TARGET_DIR=$target_dir cargo build --locked --release --target "$triple" --bins
bin=$target_dir/$triple/release

if [ $# -eq 2 ] && [ -f "../$2" ]; then
  exec "$bin/$1" "../$2"
fi
names=("$@")
[ $# -gt 0 ] || mapfile -t names < <(sed -n 's/^name = "\([a-z_]*\)"$/\1/p' Cargo.toml)
each=$((${SECONDS_IN_ALL:-300} / ${#names[@]}))
mkdir -p artifacts
for name in "${names[@]}"; do
  # New inputs go into a temporary directory, so that the corpus in the repository stays small.
  found=$(mktemp -d)
  trap 'rm -rf -- "$found"' EXIT
  # The examples have the keys for applications, which the drills of the corpus lack.
  if [ "$name" = drill ]; then cp --backup=numbered ../examples/*/*.toml "$found"; fi
  echo "$name: $each s"
  "$bin/$name" "$found" "corpus/$name" -max_total_time="$each" -timeout=10 -rss_limit_mb=2048 -max_len=65536 \
    -artifact_prefix=artifacts/"$name"- -print_final_stats=1 2>&1 | grep -E '^stat::number|^SUMMARY|panicked|ERROR|^Test unit|DONE' \
    | sed "s/^/  /"
  rm -rf -- "$found"
done
