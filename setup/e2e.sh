#!/usr/bin/env bash
# Usage: setup/e2e.sh e2e|make-up|full|bench|soak [libtest arguments…]
# Runs tests with VMs, in a private libvirt and state directory. Needs root or sudo. Sets these variables for `tests/e2e`:
#
#   setup/e2e.sh full cluster::power           runs the tests of one file
#   setup/e2e.sh full cluster::power::top      runs the tests whose names contain this
#
# A suite is a selection of the modules that tests/e2e/main.rs lists. `make-up` is the first half of `e2e`. The tests run in the parts of
# tests/e2e/parts.txt, and the shared clusters are deleted after each part.
#
#   KTCW_E2E            the suite: `e2e`, `make-up`, `full`, `bench` or `soak`
#   KTCW_E2E_MODE       `kvm`, `kvm-test-kernel` (the image's kernel does not boot with KVM, the test kernel does) or `tcg`
#   KTCW_E2E_KERNEL     the unpacked test kernel, in mode kvm-test-kernel only
#   KTCW_E2E_ARTEFACTS  a directory that is kept if a test fails; results to keep in any case go to `bench` next to it
#   KTCW_HELM           the program helm; this and the next two lines only if tests/e2e/needs.txt asks for them
#   KTCW_CONFORMANCE, KTCW_PROMETHEUS, KTCW_SHOP   the directories of setup/container-images.sh
#   KTCW_…_PROGRAM      the programs of setup/baseline.sh, which `build_need` names
#   XDG_STATE_HOME      an empty directory
#
# Variables for the caller: KTCW_E2E_MODE (default: detected), KTCW_TEST_KERNEL (default: ../shared/kernel/vmlinux.zst, if it exists),
# KTCW_E2E_DEADLINE (timeout of each part in seconds) and KTCW_E2E_RESULTS (a file that gets each result, see setup/suite.sh).
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"

suite=${1:-}
[ $# -eq 0 ] || shift
# With --workspace, dependencies get the same features as in `make test`, so nothing is compiled twice.
cargo_flags=(--locked --workspace)
case $suite in
  e2e) deadline=3600 filter=(bad_input:: kernel_crashes:: kvm:: power_cuts::) ;;
  make-up) deadline=3600 filter=(emulated::) ;;
  full) deadline=28800 filter=(--skip bench:: --skip soak:: --skip emulated::) ;;
  bench) deadline=14400 filter=(bench::) ;;
  soak) deadline=$((${KTCW_SOAK_SECONDS:-3600} + 3600)) filter=(soak::) ;;
  *) die 2 "usage: setup/e2e.sh e2e|make-up|full|bench|soak [libtest arguments…]" ;;
esac
# A name from the caller replaces the selection. `full hosts::` must not select bench::hosts:: too.
case ${1:--} in -*) ;; *) if [ "$suite" = full ]; then filter=(--skip bench::); else filter=(); fi ;; esac
deadline=${KTCW_E2E_DEADLINE:-$deadline}
program=$target/debug/ktcw-vm
# The same as in tests/e2e/rig.rs, which explains them.
test_kernel_args="nokaslr dummy.numdummies=0 highres=off nogbpages"
packed_kernel=${KTCW_TEST_KERNEL:-$root/../shared/kernel/vmlinux.zst}
[ -z "${KTCW_TEST_KERNEL:-}" ] || [ -e "$packed_kernel" ] || die 2 "KTCW_TEST_KERNEL: no such file: $packed_kernel"
case ${KTCW_E2E_MODE:-} in
  "" | kvm | tcg) ;;
  kvm-test-kernel) [ -e "$packed_kernel" ] || die 2 "KTCW_E2E_MODE=kvm-test-kernel needs a kernel: set KTCW_TEST_KERNEL" ;;
  *) die 2 "invalid KTCW_E2E_MODE '$KTCW_E2E_MODE'; use kvm, kvm-test-kernel or tcg" ;;
esac

selected_tests() { cargo test --quiet "${cargo_flags[@]}" --offline --test e2e -- --list "${filter[@]}" "$@"; }

# Reads a list of tests, and prints each of their needs once.
needs() {
  awk 'FILENAME == "-" { tests = tests " " $1; next }
    /^[a-z]/ { for (i = 2; i <= NF; i++) if (index(tests, " " $i) && !seen[$1]++) print $1 }' - tests/e2e/needs.txt
}

# export_output VARIABLE COMMAND…
export_output() {
  local output
  output=$("${@:2}")
  export "$1=$output"
}

build_need() {
  case $1 in
    addons) setup/images.sh "$program" --addons metrics,network-policies,load-balancer ;;
    ingress) setup/images.sh "$program" --addons ingress ;;
    old-versions) setup/images.sh "$program" --kubernetes 1.36 --etcd-version 3.6 ;;
    helm) export_output KTCW_HELM setup/tool.sh helm ;;
    conformance | prometheus | shop) export_output "KTCW_${1^^}" setup/container-images.sh "tests/$1" ;;
    old-program) export_output KTCW_OLD_PROGRAM setup/baseline.sh e3c7842 ;;
    one-factor-program) export_output KTCW_ONE_FACTOR_PROGRAM setup/baseline.sh 10ca78c5 ;;
    ports-program) export_output KTCW_LOCAL_PORTS_PROGRAM setup/baseline.sh 1c95c2fe ;;
    sweeping-program) export_output KTCW_SWEEPING_PROGRAM setup/baseline.sh 5dbc908a ;;
    undilated-program) export_output KTCW_UNDILATED_PROGRAM setup/baseline.sh b74a4dd ;;
    valkey | mongodb) setup/container-images.sh "examples/$1" >/dev/null || say "without the images of examples/$1, its test will fail" ;;
    *) setup/container-images.sh "examples/$1" >/dev/null ;;
  esac
}

# Build as the calling user, and before entering the namespace, which has no internet access.
if [ "${KTCW_E2E_BUILT:-}" != 1 ]; then
  # This builds the program too.
  cargo test "${cargo_flags[@]}" --test e2e --test libvirt_real --no-run
  setup/images.sh "$program"
  needed=$(selected_tests "$@" | needs)
  for need in $needed; do build_need "$need"; done
  if [ "$EUID" -ne 0 ]; then
    KTCW_E2E_BUILT=1 as_root "$root/setup/e2e.sh" "$suite" "$@"
    exit
  fi
fi

# Only one run per target directory.
work=$target/e2e artefacts=$target/e2e-artefacts
mkdir -p "$work"
exec 8>"$work/lock"
flock --nonblock 8 || die 75 "another run is in progress ($work/lock)"
namespace=ktcw-e2e-$$

private() { "$daemons" "$namespace" "$work/lv" "$@" 8>&-; }

# Saves logs and other evidence of a failed run, without secrets.
keep_evidence() {
  mkdir -p "$artefacts"
  (
    cd "$work" && find state lv/log doctor.log -type f \
      \( -name '*.jsonl' -o -name '*.log' -o -name 'plan.json' -o -name 'spec.json' -o -path '*/reports/*.json' \) \
      -not -path '*/pki/*' -not -path '*/ssh/*' -exec cp --parents -t "$artefacts" -- {} + 2>/dev/null
  ) || true
  { private exec virsh -q -c qemu:///system list --all && private exec ip -br address; } >"$artefacts/left.txt" 2>&1 || true
  if [ -e "$work/tests.log" ]; then
    cp "$work/tests.log" "$artefacts/"
    # Repeat the failures at the end, because the log of a long CI run may be truncated.
    say "failures:"
    grep -a -A 12 'panicked at' "$work/tests.log" | cut -c 1-400 | head -80 >&2 || true
  fi
  say "logs of the failed run are in $artefacts"
}

finish() {
  local status=$?
  trap - EXIT INT TERM
  if [ -n "$tests" ] && kill "$tests" 2>/dev/null; then wait "$tests" || true; fi
  [ "$status" -eq 0 ] || keep_evidence
  "$root/tests/e2e/hosts.sh" "$work/hosts" remove 8>&- || say "the simulated hosts in $work/hosts were not removed"
  private stop || say "the private libvirt of $namespace did not stop"
  rm -rf -- "${work:?}/lv" "${work:?}/state" "${work:?}/door" "${work:?}/vmlinux" "${work:?}"/{tests.log,times,output}
  # After sudo, give the files back to the caller, so that `make clean` works.
  if [ -n "${SUDO_UID:-}" ]; then chown -R "$SUDO_UID:${SUDO_GID:-$SUDO_UID}" "$work" "$artefacts" "$target/bench" 2>/dev/null || true; fi
  exit "$status"
}

# Cleans up after a run that was killed. This run holds the lock, so no other run uses these files.
sweep() {
  "$root/tests/e2e/hosts.sh" "$work/hosts" remove 8>&-
  if [ -e "$work/lv" ] && [ -s "$work/namespace" ]; then
    "$daemons" "$(cat "$work/namespace")" "$work/lv" stop 8>&- || true
  fi
  rm -rf -- "${work:?}/lv" "${work:?}/state" "${work:?}/doctor.log" "${work:?}"/{tests.log,times,output} "${artefacts:?}"
}

unpack_kernel() {
  case $packed_kernel in
    *.zst) zstd -q -d -f "$packed_kernel" -o "$work/vmlinux" ;;
    *) ln -sf "$(realpath "$packed_kernel")" "$work/vmlinux" ;;
  esac
}

# Whether a cluster with these options can run on this host. ktcw-vm boots a test VM to find out.
suits_host() {
  local status=0
  private exec env XDG_STATE_HOME="$work/state" "$program" doctor "$@" >"$work/doctor.log" 2>&1 </dev/null || status=$?
  case $status in
    0) return 0 ;;
    69) return 1 ;;
    *) cat "$work/doctor.log" >&2 && die 1 "'ktcw-vm doctor $*' failed with exit code $status" ;;
  esac
}

choose_mode() {
  if [ -n "${KTCW_E2E_MODE:-}" ]; then
    mode=$KTCW_E2E_MODE reason="set by KTCW_E2E_MODE"
    [ "$mode" != kvm-test-kernel ] || unpack_kernel
    return
  fi
  mode=tcg reason="no usable /dev/kvm"
  if [ ! -r /dev/kvm ] || [ ! -w /dev/kvm ]; then return; fi
  if suits_host --accel kvm; then
    mode=kvm reason="the image's kernel boots with KVM"
  elif [ -e "$packed_kernel" ] && unpack_kernel &&
    suits_host --accel kvm --kernel "$work/vmlinux" --kernel-args "$test_kernel_args"; then
    mode=kvm-test-kernel reason="only the test kernel boots with KVM"
  else
    reason="no kernel boots with KVM"
  fi
}

sweep
mkdir -p "$work/state"
tests=
echo "$namespace" >"$work/namespace"
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
private start

choose_mode
say "$suite: mode $mode ($reason)"
# Most of these tests wait in cluster time.
case $mode:$suite in tcg:full | tcg:bench) deadline=${KTCW_E2E_DEADLINE:-$((deadline * 8))} ;; esac
environment=(KTCW_E2E="$suite" KTCW_E2E_MODE="$mode" KTCW_E2E_ARTEFACTS="$artefacts" XDG_STATE_HOME="$work/state")
if [ "$mode" = kvm-test-kernel ]; then environment+=(KTCW_E2E_KERNEL="$work/vmlinux"); fi

mkdir -p "$artefacts"
# Tests the libvirt client with another private libvirtd, which it kills, and then `make up` with the tests on its cluster. If one fails,
# the other tests still run. Skipped when the caller selects tests.
failed=
part() {
  local name=$1 began=$SECONDS
  shift
  timeout --kill-after=150 "$@" </dev/null 8>&- &
  tests=$!
  wait "$tests" || failed+=" $name"
  tests=
  echo "$((SECONDS - began)) $name" >>"$work/times"
}
case $suite:$# in e2e:0 | make-up:0)
  kernels=("KTCW_TEST_KERNEL_TCG=$(find "$cache/images" -maxdepth 2 -name vmlinuz -print -quit)")
  if [ "$mode" = kvm-test-kernel ]; then kernels+=("KTCW_TEST_KERNEL=$work/vmlinux"); fi
  part tests/libvirt_real.rs 600 env "${kernels[@]}" cargo test "${cargo_flags[@]}" --offline --test libvirt_real -- --ignored --nocapture
  # Elsewhere, `make up` must find out by itself that KVM does not work.
  up_flags=
  if [ "$mode" = kvm ] || [ -n "${KTCW_E2E_MODE:-}" ]; then up_flags="--accel tcg"; fi
  part tests/e2e/front-door.sh "$deadline" env "${environment[@]}" KTCW_E2E_MODE=tcg KTCW_PROGRAM="$program" ARGS="$up_flags" \
    "$root/tests/e2e/front-door.sh" "$work/door" cargo test "${cargo_flags[@]}" --offline --test e2e -- --nocapture --test-threads=1 emulated::
  ;;
esac

# record RESULT SECONDS TEST
record() { [ -z "${KTCW_E2E_RESULTS:-}" ] || echo "$1 $2 $mode $3" >>"$KTCW_E2E_RESULTS"; }

# Copies the output of the tests and records how long each test took. They run one after the other. A result follows its test's name, or
# has a line of its own if the test printed something. If the test itself prints "ok", its real result follows and replaces that one.
measure() {
  local line name='' began=$SECONDS
  while IFS= read -r line; do
    printf '%s\n' "$line"
    if [[ $line =~ ^test\ ([a-z0-9_:]+)\ \.\.\. ]]; then name=${BASH_REMATCH[1]}; fi
    if [ -n "$name" ] && [[ $line =~ ^(test .* \.\.\. )?(ok|FAILED)$ ]]; then
      echo "$((SECONDS - began)) $name" >>"$work/times"
      record "${BASH_REMATCH[2]}" "$((SECONDS - began))" "$name"
      began=$SECONDS
    fi
  done
}

# One test at a time, because the VMs need the whole host. Runs in the background so that Ctrl-C works at once. `timeout` ends all
# processes, even if this script is killed (pdeathsig).
run_tests() {
  "$daemons" "$namespace" "$work/lv" exec env "${environment[@]}" \
    setpriv --pdeathsig TERM timeout --kill-after=30 "$deadline" \
    cargo test "${cargo_flags[@]}" --offline --test e2e -- --nocapture --test-threads=1 "$@" </dev/null >"$work/output" 2>&1 8>&- &
  tests=$! status=0
  measure <"$work/output" 8>&- | tee -a "$work/tests.log" 8>&- &
  wait "$tests" || status=$?
  tests=
  # Wait until the log is complete. A process that a test has left behind may keep the pipe open.
  timeout 10 tail --pid=$! --sleep-interval=0.1 --follow /dev/null || true
}

# The test kernel crashes now and then. tests/e2e/evidence.rs lists the tests whose failure such a crash explains.
only_crashes_failed() {
  [ "$status" -eq 101 ] && [ -s "$artefacts/crashed.txt" ] &&
    grep -a '^test result: ' "$work/tests.log" | tail -n 1 | grep -q " $(sort -u "$artefacts/crashed.txt" | wc -l) failed;"
}

# A shared cluster would take the processors from the tests that follow.
remove_shared_clusters() {
  local cluster ktcw=(private exec env XDG_STATE_HOME="$work/state" "$program")
  for cluster in ktcw ha3 small apps verdicts; do
    [ ! -d "$work/state/ktcw-vm/$cluster" ] || "${ktcw[@]}" down -c "$cluster" --yes </dev/null
  done
}

# run_part NAME TEST…
run_part() {
  local name=$1 test runnable=() crashed
  for test in "${@:2}"; do
    if [[ $mode:$test == tcg:kvm::* ]]; then record needs-kvm 0 "$test"; else runnable+=("$test"); fi
  done
  [ ${#runnable[@]} -gt 0 ] || return 0
  run_tests --exact "${runnable[@]}"
  if only_crashes_failed; then
    mapfile -t crashed < <(sort -u "$artefacts/crashed.txt")
    say "repeating once, because a guest's test kernel crashed: ${crashed[*]}"
    remove_shared_clusters
    run_tests --exact "${crashed[@]}"
    [ "$status" -ne 0 ] || say "${#crashed[@]} passed when repeated"
  fi
  rm -f "$artefacts/crashed.txt"
  [ "$status" -ne 124 ] || say "part $name timed out after $deadline s (KTCW_E2E_DEADLINE)"
  [ "$status" -eq 0 ] || failed+=" $name"
  remove_shared_clusters
}

mkfifo "$work/output"
if [ "$suite" != make-up ]; then
  selection=$(selected_tests "$@" 8>&- | group_by_part)
  [ -n "$selection" ] || die 2 "no test matches: $*"
  while read -r -a words; do run_part "${words[@]}"; done <<<"$selection"
fi
say "$suite: seconds for each part and test, longest first:"
[ ! -e "$work/times" ] || sort -rn "$work/times" | awk '$1 > 0' >&2
rmdir --ignore-fail-on-non-empty -- "$artefacts"
[ -z "$failed" ] || die 1 "failed:$failed"
