#!/bin/sh
# Prints the initrd of the nodes, which loads the drivers that Debian's kernel lacks and mounts the root disk. Debian's own initrd starts
# udev and hundreds of processes, which costs an emulated VM half a minute at every boot.
#
#   initramfs.sh ROOT >initrd.img
set -eu
root=$1
files=$(mktemp -d)
trap 'rm -rf "$files"' EXIT
mkdir "$files/dev" "$files/proc" "$files/root"
cp "$root/usr/bin/busybox" "$files"

# Lists the modules in the order in which they must be loaded. `button` is the ACPI power button.
kernel=$(ls "$root/usr/lib/modules")
dependencies=$(chroot "$root" modprobe --set-version "$kernel" --show-depends --all virtio_pci virtio_blk virtio_net virtio_rng ext4 button)
for path in $(echo "$dependencies" | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
  module=$(basename "$path" .xz)
  chroot "$root" busybox xzcat "$path" >"$files/$module"
  echo "$module" >>"$files/modules"
done

cat >"$files/init" <<'SCRIPT'
#!/busybox sh
set -ef
/busybox mount -t devtmpfs -o nosuid,mode=755 devtmpfs /dev
/busybox mount -t proc -o nosuid,nodev,noexec proc /proc
while read -r module; do /busybox insmod "/$module"; done </modules

init=/sbin/init
read -r arguments </proc/cmdline
for argument in $arguments; do
  case $argument in init=*) init=${argument#init=} ;; esac
done

# After a power cut, the kernel replays the journal.
/busybox mount -t ext4 /dev/vda /root
/busybox mount --move /dev /root/dev
/busybox mount --move /proc /root/proc
exec /busybox switch_root /root "$init" "$@"
SCRIPT
chmod 0755 "$files" "$files/init"
cd "$files"
find . | sort | ./busybox cpio -o -H newc
