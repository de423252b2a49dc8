#!/usr/bin/env bash
# Runs all quick tests of the Rust code. cargo runs one test program after the other, and most of them only wait. So the crash tests and
# the simulation, which only compute, run beside the others with a lower priority.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../setup/env.sh"
cd "$root"

computing=(apply:: snapshot:: simulation::)
tests=(cargo test --locked --workspace --no-fail-fast)

# Keeps the two outputs from mixing within a line.
whole_lines() { grep --text --line-buffered ''; }

"${tests[@]}" --no-run
# These modules are all in libraries, and the harness of tests/e2e would refuse several filters.
# A pipeline runs both in the foreground, where Ctrl-C reaches them, and fails if either does.
{
  { nice "${tests[@]}" --lib -- "${computing[@]}" </dev/null 2>&1 | whole_lines >&3; } |
    { "${tests[@]}" -- --test-threads=$(($(nproc) * 2)) "${computing[@]/#/--skip=}" </dev/null 2>&1 | whole_lines; }
} 3>&1
