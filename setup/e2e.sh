#!/usr/bin/env bash
# Usage: setup/e2e.sh run|list|exec|clean [OPTIONS]
# Builds and starts the runner of the VM tests, which is in tests/runner. `setup/e2e.sh help` and docs/testing.md explain it.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"

# The build counts towards the budget.
KTCW_E2E_STARTED=$(date --utc +%FT%TZ)
export KTCW_E2E_STARTED

# The runner keeps its record there. It runs as root, so it must not be the one that creates the directory.
mkdir -p "$cache"
export KTCW_E2E_CACHE=$cache

# This builds the program too. With --workspace, dependencies get the same features as in `make test`, so nothing is compiled twice.
messages=$(cargo test --locked --workspace --test e2e --no-run --message-format json-render-diagnostics)
runner=$(sed -n 's/.*"name":"e2e".*"executable":"\([^"]*\)".*/\1/p' <<<"$messages")
[ -x "$runner" ] || die 1 "cargo did not build the runner"

case $EUID:${1:-} in
  [1-9]*:run | [1-9]*:exec | [1-9]*:clean) as_root env "KTCW_E2E_CALLER=$EUID:$(id -g)" "$runner" --runner "$@" ;;
  *) exec "$runner" --runner "$@" ;;
esac
