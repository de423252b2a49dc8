#!/usr/bin/env bash
# Usage: setup/bench-build.sh [release] [tests]
# Measures how much CPU time a build takes, next to the same build of an older commit (KTCW_BASELINE), in one run:
#
#   release   a clean release build of the program, and another after a change in the crate that all others use
#   tests     the unit tests of the command line and of the drills, built and run again after a one-line change in each
#
# CPU time is user plus system time of all compilers and tests. Unlike elapsed time, it hardly depends on what else the machine does.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"

baseline=${KTCW_BASELINE:-e3c7842}
[ $# -gt 0 ] || set -- release tests
# Not below $root: cargo would take the old commit for a part of this workspace.
work=$cache/bench-build
results=$target/bench/build.txt
mkdir -p "$work" "${results%/*}"
: >"$results"

finish() {
  for tree in old new; do git worktree remove --force "$work/$tree" 2>/dev/null || true; done
  rm -rf -- "${work:?}"
}
trap finish EXIT
git worktree add --quiet --detach "$work/old" "$baseline"
git worktree add --quiet --detach "$work/new" HEAD

run_in() (
  cd "$1"
  export CARGO_TARGET_DIR=$1-target
  shift
  if ! "$@" >"$work/log" 2>&1; then
    tail -20 "$work/log" >&2
    exit 1
  fi
)

# CPU seconds of a command in a tree.
cpu_seconds() {
  local tree=$1 TIMEFORMAT='%U %S'
  shift
  { time run_in "$work/$tree" "$@"; } 2>&1 |
    awk 'NF == 2 { printf "%.0f\n", $1 + $2; found = 1; next } { print > "/dev/stderr" } END { exit !found }'
}

report() {
  awk -v what="$1" -v old="$2" -v new="$3" \
    'BEGIN { printf "%-44s %5d s %5d s  %3.0f %%\n", what, old, new, 100 * new / old }' | tee -a "$results"
}

# Changes one line of a source file, so that cargo has to compile it.
change_line() { echo "// $RANDOM$RANDOM" >>"$work/$1"; }

printf '%-44s %7s %7s  %5s\n' "CPU time" "$baseline" "HEAD" "ratio" | tee -a "$results"
for part; do
  case $part in
    release)
      build=(cargo build --locked --release --bin ktcw-vm)
      old=$(cpu_seconds old "${build[@]}")
      new=$(cpu_seconds new "${build[@]}")
      report "clean release build" "$old" "$new"
      change_line old/src/lib.rs && old=$(cpu_seconds old "${build[@]}")
      change_line new/crates/model/src/lib.rs && new=$(cpu_seconds new "${build[@]}")
      report "release build after a change in the model" "$old" "$new"
      rm -rf -- "${work:?}"/{old,new}-target
      ;;
    tests)
      # Before the split, all unit tests were one program.
      cpu_seconds old cargo test --locked --lib --no-run >/dev/null
      cpu_seconds new cargo test --locked --lib --no-run -p ktcw-vm >/dev/null
      cpu_seconds new cargo test --locked --lib --no-run -p ktcw-drill >/dev/null
      change_line old/src/cli/mod.rs && old=$(cpu_seconds old cargo test --locked --lib cli::)
      change_line new/src/cli/mod.rs && new=$(cpu_seconds new cargo test --locked --lib -p ktcw-vm)
      report "unit tests after a change in the command line" "$old" "$new"
      change_line old/src/drill/mod.rs && old=$(cpu_seconds old cargo test --locked --lib drill::)
      change_line new/crates/drill/src/lib.rs && new=$(cpu_seconds new cargo test --locked --lib -p ktcw-drill)
      report "unit tests after a change in the drills" "$old" "$new"
      ;;
    *) die 2 "usage: setup/bench-build.sh [release] [tests]" ;;
  esac
done
say "results: $results"
