#!/usr/bin/env bash
# Checks the Rust and Go dependencies, and the standard library of the installed Go, for known vulnerabilities. Needs internet access.
# GOVULNDB can name a copy of Go's database, such as file:///DIRECTORY. setup/accepted-advisories.txt lists the exceptions.
# The versions in images/*/older are not checked: they are old on purpose.
# Exit codes: 0 none known, 1 vulnerabilities found, 69 a database could not be reached.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"

found=no unchecked=no
log=$(mktemp)
trap 'rm -f "$log"' EXIT

report() { # name, result, details
  printf '%-28s %s%s\n' "$1" "$2" "${3:+ ($3)}"
}

# Prints the IDs of the advisories that are accepted for a module, sorted.
accepted_for() { awk -v module="$1" '/^GO-/ { for (i = 2; i <= NF; i++) if ($i == module) print $1 }' setup/accepted-advisories.txt | sort; }

# Reports on a module in which govulncheck has found something. Output without any ID is never accepted.
review_findings() {
  local dir=$1 ids unaccepted
  ids=$(sed -n 's/^Vulnerability #[0-9]*: //p' "$log" | sort -u)
  unaccepted=$(comm -23 <(echo "$ids") <(accepted_for "${dir#images/}"))
  if [ -n "$ids" ] && [ -z "$unaccepted" ]; then
    report "Go, $dir" "only accepted advisories" "${ids//$'\n'/ }"
  else
    found=yes
    cat "$log"
    report "Go, $dir" "VULNERABLE" "${unaccepted//$'\n'/ }"
  fi
}

deny=$(setup/tool.sh cargo-deny)
# The offline check needs the crates, and would otherwise fail as if it had found something.
if ! cargo fetch --quiet --locked; then
  unchecked=yes
  report "Rust crates" "not checked" "the crates cannot be downloaded"
elif ! timeout 120 "$deny" --locked fetch db >"$log" 2>&1 </dev/null; then
  unchecked=yes
  report "Rust crates" "not checked" "the RustSec database cannot be reached"
elif "$deny" --locked --offline check --hide-inclusion-graph advisories; then
  report "Rust crates" "nothing known"
else
  found=yes
  report "Rust crates" "VULNERABLE" "see above"
fi

vulncheck=$(setup/tool.sh govulncheck)
# Check packages instead of symbols: the call graph of Kubernetes needs too much memory. images/runtime has no packages, only pinned
# tools.
for module in images/*/go.mod; do
  dir=${module%/go.mod}
  pattern=./...
  compgen -G "$dir/*.go" >/dev/null || pattern=tool
  status=0
  (cd "$dir" && timeout 600 "$vulncheck" ${GOVULNDB:+-db "$GOVULNDB"} -scan package "$pattern") >"$log" 2>&1 </dev/null || status=$?
  case $status in
    0) report "Go, $dir" "nothing known" ;;
    3) review_findings "$dir" ;;
    *)
      unchecked=yes
      # Without the database, no other module can be checked either.
      if grep -q '^govulncheck: fetching vulnerabilities' "$log"; then
        report "Go, all modules" "not checked" "the Go vulnerability database cannot be reached"
        break
      fi
      report "Go, $dir" "not checked" "$(grep -v '^$' "$log" | head -n 1 | cut -c1-120)"
      ;;
  esac
done

[ "$found" = no ] || die 1 "update the vulnerable libraries, or Go itself for its standard library; exceptions: setup/accepted-advisories.txt"
[ "$unchecked" = no ] || exit "$EX_HOST"
