#!/bin/sh
# Configures the initrd before the kernel is installed. It needs drivers for virtio disks and networks, ext4 and the ACPI power button.
set -eu
root=$1
mkdir -p "$root/etc/initramfs-tools/conf.d"
cat > "$root/etc/initramfs-tools/conf.d/ktcw" <<CONF
MODULES=list
BUSYBOX=auto
COMPRESS=zstd
FSTYPE=ext4
RESUME=none
CONF
printf '%s\n' virtio_pci virtio_blk virtio_net virtio_rng ext4 button > "$root/etc/initramfs-tools/modules"

# The kernel generates the boot ID on first use. If the initrd's udev used it, all VMs that start from one memory image would share it.
# init-top scripts run in alphabetical order, so boot-id runs before udev.
install -D -m 0755 /dev/stdin "$root/etc/initramfs-tools/scripts/init-top/boot-id" <<'SCRIPT'
#!/bin/sh
[ "${1:-}" != prereqs ] && [ "${init:-}" = /usr/local/sbin/ktcw-memory-image ] || exit 0
cat /proc/sys/kernel/random/uuid >/run/initramfs/boot-id
mount -o bind /run/initramfs/boot-id /proc/sys/kernel/random/boot_id
SCRIPT
