# The steps of the fault `crash` on a node. crash.rs calls one of these functions at a time.
# shellcheck shell=bash

# Exists from `prepare` until `remount`.
readonly state=/run/ktcw-drill/crash

# Saves what the later steps need, including these functions, and prints the cgroups of the pods that have a volume on the disk.
prepare() {
  local uid group sectors device
  mkdir -p "$state"
  for uid in $(pods_with_volumes); do
    for group in /sys/fs/cgroup/kubepods.slice/{,*/}*-pod"${uid//-/_}".slice; do
      [ ! -d "$group" ] || echo "$group"
    done
  done >"$state/pods"
  read -r _ sectors _ device _ < <(dmsetup table volumes)
  echo "$sectors $device" >"$state/disk"
  { echo "state=$state" && declare -f; } >"$state/functions.new"
  mv "$state/functions.new" "$state/functions"
  cat "$state/pods"
}

# The kubelet mounts a local volume below its pod's directory. A hostPath appears only in the container's configuration.
pods_with_volumes() {
  {
    mount_points | sed -n 's|^/var/lib/kubelet/pods/\([^/]*\)/.*|\1|p'
    grep -hsE '"source":"/var/lib/volumes[/"]' /run/containerd/io.containerd.runtime.v2.task/k8s.io/*/config.json |
      sed -n 's|.*"io.kubernetes.cri.sandbox-uid":"\([^"]*\)".*|\1|p'
  } | sort -u
}

# The newest first. This asks only the kernel, because the disk does not answer.
mount_points() { awk '/ - ext4 \/dev\/mapper\/volumes / { all = $5 "\n" all } END { printf "%s", all }' /proc/self/mountinfo; }

# write_to_pods FILE VALUE. A pod may have ended meanwhile.
write_to_pods() {
  local group
  while read -r group; do echo "$2" >"$group/$1" || [ ! -d "$group" ]; done <"$state/pods"
}

# This is the instant of the crash. Peers notice nothing yet. The pods stay frozen until `remount`, so that a container that was just
# being created cannot run without its volume.
freeze() {
  write_to_pods cgroup.freeze 1
  dmsetup suspend --noflush --nolockfs volumes
}

discard() {
  local group scope sectors points
  # Only a new kubelet mounts the volumes again, and applies fsGroup.
  systemctl kill --signal=KILL kubelet.service || true
  systemctl stop --no-block kubelet.service
  while read -r group; do
    for scope in "$group"/*.scope; do basename "${scope##*-}" .scope; done
  done <"$state/pods" >>"$state/containers"
  # That includes each pod's sandbox, so its init containers will run again.
  write_to_pods cgroup.kill 1
  # The requests that hang now fail, and so does all that the unmount would write. No process of the pods lives to see that.
  read -r sectors _ <"$state/disk"
  dmsetup load volumes --table "0 $sectors error"
  dmsetup resume --noflush --nolockfs volumes
  mapfile -t points < <(mount_points)
  # An unmount also takes the copies of that mount with it, so later ones may be gone already.
  [ "${#points[@]}" = 0 ] || umount --lazy --no-canonicalize "${points[@]}" || true
  local end=$((SECONDS + 10))
  until is_discarded || [ "$SECONDS" -ge "$end" ]; do sleep 0.1; done
}

# Linux closes the device when the last user of its file system has gone, and then drops its cache.
is_discarded() { [[ $(dmsetup table volumes) == *error* ]] && (($(dmsetup info -c --noheadings -o open volumes) == 0)); }

# Completes a crash that was interrupted. Prints "held" instead of mounting if something still uses the old file system.
remount() {
  local sectors device
  is_discarded || { freeze && discard; }
  is_discarded || { echo held && return; }
  read -r sectors device <"$state/disk"
  dmsetup load volumes --table "0 $sectors linear $device 0"
  dmsetup resume volumes
  # systemd may not have noticed the unmount yet.
  for _ in {1..20}; do
    systemctl start var-lib-volumes.mount
    if mountpoint -q /var/lib/volumes; then break; fi
    sleep 0.2
  done
  mountpoint -q /var/lib/volumes
  write_to_pods cgroup.kill 1
  write_to_pods cgroup.freeze 0
  systemctl restart --no-block ktcw-drill-settings.service kubelet.service
  rm -r "$state"
}
