#!/bin/bash
# Writes the volumes of this worker to standard output. Containers that use a volume are frozen meanwhile, so that a database finds
# its files as after a power failure.
set -eu
containers=() polls=0
for mounts in /proc/[0-9]*/mountinfo; do
  if grep -qs ' /var/lib/volumes/' "$mounts" && cgroup=$(grep -so '/kubepods.*' "${mounts%/*}/cgroup"); then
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
mkdir -p /var/lib/volumes
tar --create --sparse --numeric-owner --xattrs --directory /var/lib/volumes .
