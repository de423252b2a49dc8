#!/usr/bin/env bash
# Usage: tests/drills_native/run.sh test|bench [libtest arguments…]
# Runs drills against real etcd processes, each in its own network namespace. Needs root or sudo.
#
# `test` runs the tests, `bench` the benchmark of leader-kill. etcd comes from the cache of `ktcw-vm image build`.
# Results and the output of failed tests are in target/bench. KTCW_NO_BROWSER=1 skips the tests that need a browser.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
cd "$root"

suite=${1:-}
[ $# -eq 0 ] || shift
case $suite in test | bench) ;; *) die 2 "usage: tests/drills_native/run.sh test|bench [libtest arguments…]" ;; esac
# Timeout in seconds for each part of the suite.
deadline=${KTCW_NATIVE_DEADLINE:-600}

# Build as the calling user, before sudo.
if [ -z "${KTCW_NATIVE_BINARY:-}" ]; then
  messages=$(cargo test --locked --workspace --test drills_native --no-run --message-format json-render-diagnostics)
  KTCW_NATIVE_BINARY=$(sed -n 's/.*"name":"drills_native".*"executable":"\([^"]*\)".*/\1/p' <<<"$messages")
  [ -x "$KTCW_NATIVE_BINARY" ] || die 1 "cargo did not build drills_native"
  export KTCW_NATIVE_BINARY
fi
if [ "$EUID" -ne 0 ]; then
  as_root "$root/tests/drills_native/run.sh" "$suite" "$@"
  exit
fi

if [ -z "${KTCW_ETCD_BIN_DIR:-}" ]; then
  etcd=$(built_program etcd)
  KTCW_ETCD_BIN_DIR=${etcd%/*}
fi
export KTCW_ETCD_BIN_DIR KTCW_DRILL_OUT=$target/bench

unchecked="KTCW_NO_BROWSER is set"
if ! browser_available; then
  unchecked="apt has no browser"
  export KTCW_NO_BROWSER=1
fi

work=$target/native
mkdir -p "$work" "$KTCW_DRILL_OUT"
exec 8>"$work/lock"
flock --nonblock 8 || die 75 "another run is in progress ($work/lock)"

tests=
finish() {
  local status=$?
  trap - EXIT INT TERM
  if [ -n "$tests" ] && kill "$tests" 2>/dev/null; then wait "$tests" || true; fi
  # After sudo, give the files back to the caller, so that `make clean` works.
  if [ -n "${SUDO_UID:-}" ]; then chown -R "$SUDO_UID:${SUDO_GID:-$SUDO_UID}" "$work" "$KTCW_DRILL_OUT" 2>/dev/null || true; fi
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Runs in the background so that Ctrl-C works at once. `timeout` ends all processes, even if this script is killed.
part() {
  setpriv --pdeathsig TERM timeout --kill-after=15 "$deadline" "$KTCW_NATIVE_BINARY" --nocapture "$@" </dev/null 8>&- &
  tests=$!
  local status=0
  wait "$tests" || status=$?
  tests=
  [ "$status" -ne 124 ] || say "$suite: timed out after $deadline s (KTCW_NATIVE_DEADLINE)"
  [ "$status" -eq 0 ] || exit "$status"
}

case $suite in
  test)
    part --test-threads=3 passes:: --skip passes::one "$@"
    part --test-threads=8 --skip passes:: --skip checker_speed:: --skip distribution:: --skip driver:: "$@"
    # Repeat this at the end, where it is seen.
    [ -z "${KTCW_NO_BROWSER:-}" ] || say "NOT TESTED: the HTML report in a browser ($unchecked)"
    ;;
  bench) part --test-threads=1 checker_speed:: distribution:: "$@" ;;
esac
