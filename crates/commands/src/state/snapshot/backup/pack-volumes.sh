#!/bin/bash
# Writes the volumes of this worker to standard output. Containers that use a volume are frozen meanwhile, so that a database finds
# its files as after a power failure.
set -eu
# Otherwise a node that has lost its disk would give an empty archive.
if ! mountpoint --quiet /var/lib/volumes; then
  echo "the volume disk is not mounted" >&2
  exit 1
fi
containers=() polls=0
for mounts in /proc/[0-9]*/mountinfo; do
  if grep -qs -e ' /dev/mapper/volumes ' -e ' /var/lib/volumes/' "$mounts" && cgroup=$(grep -so '/kubepods.*' "${mounts%/*}/cgroup"); then
    containers+=("/sys/fs/cgroup$cgroup")
  fi
done
# A container may have ended in the meantime.
freeze() { for container in "${containers[@]}"; do echo "$1" >"$container/cgroup.freeze" || [ ! -d "$container" ]; done; }
trap 'freeze 0' EXIT
freeze 1
for container in "${containers[@]}"; do
  while grep -qs 'frozen 0' "$container/cgroup.events" && ((++polls < 600)); do sleep 0.1; done
done
tar --create --sparse --numeric-owner --xattrs --exclude=./lost+found --directory /var/lib/volumes .
