#!/usr/bin/env bash
# Usage: tests/runner/for-user.sh UID:GID CMD…
# Runs a build of the tests that needs root, in that user's cache directories, and then gives the user the new files there.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
owner=$1
shift

# Skips the directories of other users.
restore_owner() {
  local status=$? dir
  trap - EXIT
  # Most commands build nothing, and Go's caches take seconds to search.
  [ -n "$(find "$cache/" -maxdepth 4 -user 0 -print -quit)" ] || exit "$status"
  while read -r dir; do
    [ "$(stat -L -c %u -- "$dir" 2>/dev/null)" = "${owner%:*}" ] || continue
    find "$dir/" -user 0 -exec chown -h "$owner" {} + || true
  done < <(echo "$cache" && go env GOCACHE GOMODCACHE GOTELEMETRYDIR 2>/dev/null)
  exit "$status"
}

trap restore_owner EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
"$@"
