#!/usr/bin/env bash
# Usage: setup/for-user.sh CMD…
# Runs a command as root through sudo, with the caller's cache directories, and gives the new files there to the caller afterwards.
# KTCW_CALLER also tells ktcw-vm as whom it must run the commands of a drill.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# The directories to which a build writes, one per line.
directories() {
  echo "$cache"
  go env GOCACHE GOMODCACHE GOTELEMETRYDIR 2>/dev/null
}

# Gives root's files in the directories of user KTCW_CALLER (UID:GID) to that user. Skips directories of other users.
restore_owner() {
  local status=$? dir
  trap - EXIT
  # Most commands build nothing, and Go's caches take seconds to search.
  [ -n "$(find "$cache/" -maxdepth 4 -user 0 -print -quit)" ] || exit "$status"
  while read -r dir; do
    [ "$(stat -L -c %u -- "$dir" 2>/dev/null)" = "${KTCW_CALLER%:*}" ] || continue
    find "$dir/" -user 0 -exec chown -h "$KTCW_CALLER" {} + || true
  done < <(directories)
  exit "$status"
}

if [ -n "${KTCW_CALLER:-}" ]; then
  trap restore_owner EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
  "$@"
elif [ "$EUID" -eq 0 ]; then
  exec "$@"
else
  # Create missing directories now, so that they and their parents do not belong to root.
  while read -r dir; do
    [ -z "$dir" ] || mkdir -p -- "$dir" || true
  done < <(directories)
  KTCW_CALLER=$EUID:$(id -g) as_root "$root/setup/for-user.sh" "$@"
fi
