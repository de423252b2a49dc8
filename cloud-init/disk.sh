#!/bin/sh
# Usage: ktcw-disk etcd|volumes
# Prepares the disk with this serial number as /dev/mapper/NAME. The mapping lets drills stall, slow down or fail a mounted disk.
set -eu
name=$1 device=
# Has the size in sectors to which the file system has grown. If it exists, the disk has been in use.
record=/var/lib/ktcw/$name-disk

fail() {
  echo "The $name disk $1" >&2
  exit 1
}

for block in /sys/block/vd*; do
  read -r serial <"$block/serial" || true # it ends without a newline
  if [ "$serial" = "$name" ]; then
    device=/dev/${block##*/}
    read -r sectors <"$block/size"
  fi
done
[ -n "$device" ] || fail "is not attached to this VM. To get it back, restore a snapshot: ktcw-vm snapshot list"
[ ! -e "/dev/mapper/$name" ] || exit 0

known_sectors=
[ ! -e "$record" ] || read -r known_sectors <"$record" || true
# 2 means that it has found nothing. Any other error must not lead to a new file system.
probe=0
blkid --probe "$device" >/dev/null || probe=$?
if [ "$probe" = 2 ]; then
  if [ -e "$record" ] && [ "$name" = volumes ]; then
    # A database would take an empty volume for a new installation.
    fail "has lost its file system. Restore a snapshot, or delete this node's claims and start with an empty disk: rm $record; reboot"
  elif [ -e "$record" ] && ! grep -qe '--initial-cluster=.*,' /etc/containers/systemd/etcd.container; then
    # A member can get its data from the others. The only one would start a new, empty cluster.
    fail "has lost its file system, and no other member has its data. Restore a snapshot. For one of etcd only, first: rm $record; reboot"
  fi
  # The discard zeroes the disk, which saves the kernel from doing that in the background.
  blkdiscard --quiet "$device"
  mkfs.ext4 -q -m 0 -E nodiscard,assume_storage_prezeroed=1 "$device"
elif [ "$known_sectors" != "$sectors" ]; then
  # Only a mounted file system grows through its journal, which makes that safe against a power cut.
  # shellcheck disable=SC2016
  unshare --mount sh -ec 'mount "$0" /mnt; resize2fs "$0"; umount /mnt' "$device"
fi

if [ "$known_sectors" != "$sectors" ]; then
  mkdir -p "${record%/*}" "/var/lib/$name"
  # Without the disk, the kubelet must not be able to create a volume's directory.
  [ "$name" = etcd ] || chattr +i "/var/lib/$name"
  echo "$sectors" >"$record"
  sync "$record"
fi
exec dmsetup create "$name" --table "0 $sectors linear $device 0"
