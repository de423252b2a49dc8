#!/usr/bin/env bash
# Usage: setup/last-runs.sh
# Adds the results of `make e2e-full` in target/suite to tests/e2e/last-runs.txt, and generates docs/last-runs.md from that file.
# It has the newest result of each test in each mode, as "TIME_OF_COMMIT COMMIT ok|FAILED SECONDS MODE NAME".
# Results of uncommitted code are left out.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"
cd "$root"
export LC_ALL=C TZ=UTC
records=tests/e2e/last-runs.txt

new_results() {
  local file commit time
  for file in "$target"/suite/????????????.txt; do
    commit=$(basename "$file" .txt)
    git merge-base --is-ancestor "$commit" HEAD 2>/dev/null || continue
    time=$(git show --no-patch --format=%cd --date=format-local:%FT%T "$commit")
    sed "/^needs-kvm /d; s/^/$time ${commit:0:8} /" "$file"
  done
}

# Reads "PART TEST…", and prints its row of the table. A part that is a script has one result, under its own name.
row() {
  awk 'function add(list, item) { return index(", " list ", ", ", " item ", ") ? list : list (list == "" ? "" : ", ") item }
    FILENAME != "-" { if (record[$6] !~ / FAILED /) record[$6] = $0; next }
    {
      for (i = NF > 1 ? 2 : 1; i <= NF; i++) {
        if (!split(record[$i], field)) { unknown++; continue }
        count[field[3]]++
        seconds += field[4]
        modes = add(modes, field[5] == "tcg" ? "emulated" : field[5])
        commits = add(commits, "`" field[2] "` (" substr(field[1], 1, 10) ")")
      }
      minutes = commits == "" ? "" : sprintf("%.0f", seconds / 60)
      printf "| `%s` | %d | %d | %d | %s | %s | %s |\n", $1, count["ok"], count["FAILED"], unknown, minutes, modes, commits
    }' "$records" -
}

tests=$(cargo test --quiet --locked --workspace --test e2e -- --list | group_by_part)
# The mode "-" marks a script, or the failure of a whole part. Any later result replaces it.
new_results | sort --stable --key=1,1 "$records" - |
  awk '{ delete newest[$6, "-"]; newest[$6, $5] = $0 } END { for (name in newest) print newest[name] }' | sort --key=6 --output="$records"
{
  cat <<END
# Last runs of the VM tests

\`setup/last-runs.sh\` generates this page from the records of the [test suite](testing.md#last-runs). It counts the newest result of each test.
A pass with KVM does not replace a failure under emulation, nor the reverse. \`$records\` names the tests.

| Part | Passed | Failed | No record | Minutes | Virtualization | Commits |
|---|--:|--:|--:|--:|---|---|
END
  for part in $(bash setup/suite.sh --list); do { grep "^$part " <<<"$tests" || echo "$part"; } | row; done
} >docs/last-runs.md
