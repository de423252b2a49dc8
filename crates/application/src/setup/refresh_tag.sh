# Pulls $tag again if this node has it, and prints "changed" if it now means another image. inputs.rs sets the variable.
# shellcheck shell=sh disable=SC2154
set -e
id() { crictl inspecti --quiet "$tag" | jq -er .status.id; }
old=$(id) && [ -n "$old" ] || exit 0
crictl pull "$tag" >/dev/null
[ "$old" = "$(id)" ] || echo changed
