# shellcheck shell=bash disable=SC2154
# Replaces a host's copy of a cluster's state with standard input, atomically. It runs with set -e.
# The caller sets: directory, path (of the copy), adoptions (how often the cluster has been adopted), length (of the input).
if [ "$(cat "$path.adoptions" 2>/dev/null || echo 0)" -gt "$adoptions" ]; then
  echo 'another computer has adopted the cluster' >&2
  exit 1
fi
umask 077
mkdir -p "$directory"
part=$path.$$
trap 'rm -f "$part"' EXIT

echo "$adoptions" >"$part"
mv "$part" "$path.adoptions"

cat >"$part"
# cat cannot tell a lost connection from the end of the input.
[ "$(stat -c %s "$part")" = "$length" ]
sync "$part"
mv "$part" "$path"
sync "$directory"
