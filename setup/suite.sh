#!/usr/bin/env bash
# Usage: setup/suite.sh [PART…]     runs these parts of `make e2e-full`, or all of them
#        setup/suite.sh --list      prints the names of all parts
#
# Each result is added at once to target/suite/COMMIT.txt, as "ok|FAILED|needs-kvm SECONDS MODE NAME". What has passed at this commit
# is skipped, so the same command continues a run that was stopped, and repeats what has failed. Delete that file to start again.
# If KTCW_E2E_MODE is set, results of the other modes do not count.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"

# tests/e2e/parts.txt has the other parts.
declare -A scripts=(
  [make-up]="setup/e2e.sh make-up"
  [etcd-processes]="tests/drills_native/run.sh test"
  [package]="make dist && tests/e2e/installed.sh"
  [rebuild]="tests/e2e/rebuild.sh"
)
mapfile -t all < <(awk '/^[a-z]/ { print $1 }' tests/e2e/parts.txt && printf '%s\n' "${!scripts[@]}" | sort)
if [ "${1:-}" = --list ]; then
  printf '%s\n' "${all[@]}"
  exit
fi
[ $# -gt 0 ] || set -- "${all[@]}"
for part; do [[ " ${all[*]} " == *" $part "* ]] || die 2 "no part '$part'; the parts are: ${all[*]}"; done

# Uncommitted changes get a file of their own.
current_commit() {
  local changes
  changes=$(git diff HEAD && git ls-files --others --exclude-standard -z | xargs -0r sha256sum)
  echo "$(git rev-parse --short=12 HEAD)${changes:+-changed-$(sha256sum <<<"$changes" | cut -c 1-8)}"
}
commit=$(current_commit)
export KTCW_E2E_RESULTS=$target/suite/$commit.txt
mkdir -p "$target/suite"
touch "$KTCW_E2E_RESULTS"

# Reads names, and prints "RESULT SECONDS NAME" for each. The last result counts. Scripts have no mode.
results() {
  awk -v mode="${KTCW_E2E_MODE:-}" 'FILENAME != "-" { if (mode == "" || $3 == mode || $3 == "-") last[$4] = $1 " " $2; next }
    { print ($1 in last ? last[$1] : "not-run 0"), $1 }' "$KTCW_E2E_RESULTS" -
}

# names_unless PATTERN: reads names, and prints those whose result does not match.
names_unless() { results | awk -v pattern="^($1)\$" '$1 !~ pattern { print $3 }'; }

# The tests read the checkout while they run, so after an edit nobody knows what they have tested.
require_same_checkout() {
  [ "$(current_commit)" != "$commit" ] || return 0
  truncate --size="$size_before_part" "$KTCW_E2E_RESULTS"
  die 1 "the checkout has changed, so the results of part $part do not count; the same command starts a new run"
}

run_script() {
  local result=ok began=$SECONDS
  bash -c "${scripts[$1]}" || result=FAILED
  echo "$result $((SECONDS - began)) - $1" >>"$KTCW_E2E_RESULTS"
}

# run_tests TEST…
run_tests() {
  setup/e2e.sh full "$@" --exact && return
  # A failure that no test explains, such as a cluster that cannot be deleted, counts for all of them.
  if [ -z "$(printf '%s\n' "$@" | names_unless 'ok|needs-kvm')" ]; then printf 'FAILED 0 - %s\n' "$@" >>"$KTCW_E2E_RESULTS"; fi
}

# run_part PART TEST…
run_part() {
  local artefacts=$target/e2e-artefacts kept=$target/suite/$commit-$1
  if [ -n "${scripts[$1]:-}" ]; then run_script "$1"; else run_tests "${@:2}"; fi
  # The next part would delete them.
  if [ -d "$artefacts" ]; then
    rm -rf -- "$kept"
    mv "$artefacts" "$kept"
    say "moved the logs of part $1 to $kept"
  fi
}

# summarize PART: reads the names of its tests, and prints how many have passed and how long they took.
summarize() {
  results | awk -v part="$1" '{ passed += $1 == "ok"; seconds += $2 }
    END { printf "%-16s %2d of %2d passed %4.0f min\n", part, passed, NR, seconds / 60 }'
}

tests=$(cargo test --quiet --locked --workspace --test e2e -- --list | group_by_part)
# After a test is renamed, it would otherwise move to another part or lose what it needs.
while read -r prefix; do
  [[ $tests == *" $prefix"* ]] || die 1 "no test begins with '$prefix'; correct parts.txt or needs.txt in tests/e2e"
done < <(awk '/^[a-z]/ { for (i = 2; i <= NF; i++) print $i }' tests/e2e/{parts,needs}.txt)

unfinished=() untested=() summary=()
for part; do
  size_before_part=$(stat --format=%s "$KTCW_E2E_RESULTS")
  trap 'require_same_checkout; exit 130' INT
  trap 'require_same_checkout; exit 143' TERM
  require_same_checkout
  names=$part
  [ -n "${scripts[$part]:-}" ] || names=$(awk -v part="$part" '$1 == part { for (i = 2; i <= NF; i++) print $i }' <<<"$tests")
  [ -n "$names" ] || die 1 "part $part has no tests; correct tests/e2e/parts.txt"
  mapfile -t pending < <(names_unless ok <<<"$names")
  say "part $part: ${#pending[@]} of $(wc -l <<<"$names") left to run"
  [ ${#pending[@]} -eq 0 ] || run_part "$part" "${pending[@]}"
  require_same_checkout
  summary+=("$(summarize "$part" <<<"$names")")
  mapfile -t -O ${#unfinished[@]} unfinished < <(names_unless 'ok|needs-kvm' <<<"$names")
  mapfile -t -O ${#untested[@]} untested < <(results <<<"$names" | awk '$1 == "needs-kvm" { print $3 }')
done

printf '%s\n' "${summary[@]}"
say "the results are in $KTCW_E2E_RESULTS"
[ ${#untested[@]} -eq 0 ] || say "NOT TESTED, because KVM does not work here: ${untested[*]}"
[ ${#unfinished[@]} -eq 0 ] || die 1 "these have not passed: ${unfinished[*]}"
say "passed at $commit: $*"
