# The steps of the fault `lose-volume` on a node. mod.rs calls these functions.
# shellcheck shell=bash

# Exists from `prepare` until the repair.
readonly state=/run/ktcw-drill/lose-volume

# prepare [POD_UID CLAIM DIRECTORY]... Saves what the later steps need, including these functions.
prepare() {
  local directory
  mkdir -p "$state"
  printf '%s %s %s\n' "$@" >"$state/volumes"
  while read -r _ _ directory; do
    # Behind a link, there may be the data of another pod.
    [ "$(realpath -e "$directory")" = "$directory" ] || { echo "$directory is not a plain directory" >&2 && return 1; }
  done <"$state/volumes"
  { echo "state=$state" && declare -f; } >"$state/functions.new"
  mv "$state/functions.new" "$state/functions"
}

pod_groups() {
  local uid group
  while read -r uid _; do
    for group in /sys/fs/cgroup/kubepods.slice/{,*/}*-pod"${uid//-/_}".slice; do
      [ ! -d "$group" ] || echo "$group"
    done
  done <"$state/volumes"
}

# write_to_pods FILE VALUE. A pod may have ended meanwhile.
write_to_pods() {
  local group
  for group in $(pod_groups); do echo "$2" >"$group/$1" || [ ! -d "$group" ]; done
}

have_pods_ended() {
  local group
  for group in $(pod_groups); do
    if grep -qsx 'populated 1' "$group/cgroup.events"; then return 1; fi
  done
}

# The pods stay frozen until `start_pods`, so that a container that was just being created cannot run.
freeze() {
  : >"$state/frozen"
  write_to_pods cgroup.freeze 1
}

# That includes each pod's sandbox, so its init containers will run again.
kill_pods() {
  local group scope name end=$((SECONDS + 10))
  systemctl kill --signal=KILL kubelet.service || true
  systemctl stop kubelet.service
  for group in $(pod_groups); do
    for scope in "$group"/*.scope; do
      name=${scope##*-}
      [ ! -d "$scope" ] || echo "${name%.scope}"
    done
  done >>"$state/containers"
  until write_to_pods cgroup.kill 1 && have_pods_ended; do
    [ "$SECONDS" -lt "$end" ] || { echo "the pods still have processes" >&2 && return 1; }
    sleep 0.05
  done
}

# Prints "POD_UID CLAIM NUMBER" for each volume. Directories do not count, because the kubelet creates those of a subPath.
count_files() {
  local uid claim directory
  while read -r uid claim directory; do echo "$uid $claim $(find "$directory" ! -type d | wc -l)"; done <"$state/volumes"
}

are_volumes_empty() {
  local directory
  while read -r _ _ directory; do
    [ -d "$directory" ] && [ -z "$(ls -A "$directory")" ] || return 1
  done <"$state/volumes"
}

# Only a kubelet that mounts a volume applies fsGroup, and creates the directory of a subPath. So the pods lose their mounts too.
empty_volumes() {
  local uid directory points
  count_files >"$state/deleted.new"
  while read -r uid _ directory; do
    mapfile -t points < <(awk -v pod="/var/lib/kubelet/pods/$uid/" \
      '/ - ext4 \/dev\/mapper\/volumes / && index($5, pod) == 1 { print $5 }' /proc/self/mountinfo)
    [ "${#points[@]}" = 0 ] || umount --lazy --no-canonicalize "${points[@]}"
    find "$directory" -xdev -mindepth 1 -delete
    # These are the owner and the mode of a new volume. The fifth digit clears the setgid bit of an fsGroup.
    chown 0:0 "$directory"
    chmod 00777 "$directory"
    # A power cut must not bring the files back. This flushes no file of another volume.
    sync "$directory"
  done <"$state/volumes"
  are_volumes_empty
  mv "$state/deleted.new" "$state/deleted"
}

start_pods() {
  write_to_pods cgroup.kill 1
  write_to_pods cgroup.freeze 0
  systemctl restart --no-block kubelet.service
  rm "$state/frozen"
}

has_each_pod_written() {
  count_files | awk '{ files[$1] += $3 } END { for (pod in files) if (!files[pod]) exit 1 }'
}

# interrupt_start DELAY TIMEOUT, in seconds. Kills the pods DELAY after their first files, or after TIMEOUT if there are none.
interrupt_start() {
  local end=$((SECONDS + $2))
  start_pods
  until has_each_pod_written || [ "$SECONDS" -ge "$end" ]; do sleep 0.05; done
  sleep "$1"
  freeze
  kill_pods
  count_files >"$state/written"
}

# Each takes the UID of a pod, and prints its lines of `count_files` if the claim holds.
prove_emptied() { have_pods_ended && are_volumes_empty && grep "^$1 " "$state/deleted"; }
prove_interrupted() { have_pods_ended && grep "^$1 " "$state/written"; }

# Completes a loss that was interrupted, because no real failure leaves half of the files.
restart_pods() {
  if [ -e "$state/deleted.new" ]; then
    freeze
    kill_pods
    empty_volumes
  fi
  # The pods still run if the loss was refused, or has stopped while they were starting.
  if [ -e "$state/frozen" ]; then start_pods; fi
}
