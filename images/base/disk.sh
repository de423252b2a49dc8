#!/bin/sh
# Builds the base disk of all nodes from the Debian archive, the overlay, the binaries and the container images. Like debian.sh, it runs
# in its own namespaces, so its mounts disappear even if it is killed.
#
#   disk.sh WORK OUT ROOTFS.TAR
#
# WORK contains archives/ (container images) and env. overlay/, units and initramfs.sh are next to this script.
# OUT contains bin/. The script adds base.qcow2, vmlinuz, initrd.img and dpkg-status.
set -eu
work=$1 out=$2 tarball=$3
here=$(dirname "$0")
# shellcheck source=/dev/null  # PAUSE_IMAGE, DISK_SIZE
. "$work/env"
root=$work/root
PATH=$PATH:/usr/sbin:/sbin

say() { echo "==> $*"; }

say "unpacking Debian"
mkdir -p "$root"
tar -xpf "$tarball" -C "$root" --numeric-owner --xattrs --xattrs-include='*'

say "copying the overlay"
( cd "$here/overlay" && find . -type f ) | while read -r file; do
  mode=0644
  case $file in */bin/* | */sbin/*) mode=0755 ;; */sudoers.d/*) mode=0440 ;; esac
  mkdir -p "$root/$(dirname "$file")"
  rm -f "$root/$file"
  install -m "$mode" "$here/overlay/$file" "$root/$file"
done
sed -i "s|@PAUSE_IMAGE@|$PAUSE_IMAGE|" "$root/etc/containerd/config.toml"
for program in containerd containerd-shim-runc-v2 crictl ctr ktcw-clock; do
  install -m 0755 "$out/bin/$program" "$root/usr/local/bin/$program"
done
# Network add-ons expect the standard plugins here, and install theirs next to them. Symbolic links would not work in their containers.
mkdir -p "$root/opt/cni/bin"
ln "$root"/usr/lib/cni/* "$root/opt/cni/bin"
# containerd would use podman's network until the real one is installed.
rm -f "$root"/etc/cni/net.d/*
# podman deletes the record of assigned addresses at every boot. Pods would then get addresses that the API still lists for other pods,
# and with them the network policies of those pods.
sed '\|/var/lib/cni|d' "$root/usr/lib/tmpfiles.d/podman.conf" > "$root/etc/tmpfiles.d/podman.conf"

say "loading container images"
# podman requires / to be a mount point. The other mounts are the usual ones for a chroot.
mkdir -p "$root/proc" "$root/sys" "$root/dev" "$root/run" "$root/tmp"
mount --bind "$root" "$root"
mount --rbind /proc "$root/proc"
mount --rbind /sys "$root/sys"
mount --rbind /dev "$root/dev"
# podman keeps its locks here. They must be separate from the host's, and must not end up in the image.
mount -t tmpfs tmpfs "$root/dev/shm"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
mkdir "$root/tmp/archives"
mount --bind "$work/archives" "$root/tmp/archives"
in_guest() { chroot "$root" /usr/bin/env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8 "$@"; }

for image in hyperkube etcd; do
  in_guest podman --events-backend=none load --quiet --input "/tmp/archives/$image.tar"
done

in_guest sh -eu -s <<'GUEST'
# Runs a temporary containerd on the guest's directories to import the images.
cat > /tmp/build.toml <<TOML
version = 3
root = "/var/lib/containerd"
state = "/run/containerd"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images", "io.containerd.cri.v1.runtime",
  "io.containerd.nri.v1.nri", "io.containerd.snapshotter.v1.blockfile", "io.containerd.snapshotter.v1.erofs",
  "io.containerd.snapshotter.v1.native", "io.containerd.internal.v1.opt"]
TOML
containerd --config /tmp/build.toml > /tmp/containerd.log 2>&1 &
pid=$!
trap 'kill "$pid" 2>/dev/null || true' EXIT
tries=0
until ctr version > /dev/null 2>&1; do
  tries=$((tries + 1))
  if [ "$tries" -gt 150 ]; then cat /tmp/containerd.log; echo "containerd did not start within 30 s"; exit 1; fi
  sleep 0.2
done
for archive in /tmp/archives/*.tar; do
  case $archive in */hyperkube.tar | */etcd.tar) continue ;; esac # in podman's store
  ctr --namespace k8s.io images import --local --snapshotter overlayfs --discard-unpacked-layers "$archive"
done
# containerd looks up the image of an image volume by its ID.
jq -r '.containers[] | select(.store == "containerd") | .name + " " + .id' /etc/ktcw/image.json | while read -r name id; do
  ctr --namespace k8s.io images tag --local --skip-reference-check "$name" "$id"
done
# Pins the images, so that the kubelet's garbage collection does not delete them.
for name in $(ctr --namespace k8s.io images list -q); do
  ctr --namespace k8s.io images label "$name" io.cri-containerd.image=managed io.cri-containerd.pinned=pinned > /dev/null
done
# Deleting a lease with --sync runs the garbage collection now. It removes the original layers, which are no longer needed once
# unpacked.
ctr --namespace k8s.io leases create --id collect > /dev/null
ctr --namespace k8s.io leases delete --sync collect > /dev/null
kill "$pid"
wait "$pid" || true
trap - EXIT
GUEST

say "sharing files between images and guest"
# kubectl and etcdctl are the hyperkube and etcd binaries under other names. Hard links into podman's layers need no disk space.
layers=$root/var/lib/containers/storage/overlay
ln "$(ls "$layers"/*/diff/hyperkube)" "$root/usr/local/bin/kubectl"
ln "$(ls "$layers"/*/diff/usr/local/bin/etcd)" "$root/usr/local/bin/etcdctl"
ln -s etcdctl "$root/usr/local/bin/etcdutl"
# The hyperkube container and the guest share many Debian files. Linking them is safe, because dpkg and podman replace files instead of
# modifying them.
in_guest hardlink --quiet --respect-xattrs --minimum-size 16384 /usr /var/lib/containers/storage/overlay

# Compiles the Python files now, so that a boot neither compiles them nor compares them with their sources.
in_guest python3 -m compileall -q --invalidation-mode unchecked-hash /usr/lib/ktcw

say "enabling and masking units"
sed 's/#.*//' "$here/units" | while read -r verb unit; do
  [ -n "$verb" ] || continue
  if [ "$verb" = mask-generator ]; then
    mkdir -p "$root/etc/systemd/system-generators"
    ln -s /dev/null "$root/etc/systemd/system-generators/$unit"
    continue
  fi
  chroot "$root" systemctl --quiet "$verb" "$unit"
done
chroot "$root" systemctl --quiet set-default multi-user.target

say "cleaning up"
# Unmounts each tree lazily and as a whole. In a user namespace, the kernel refuses to unmount single mounts below /dev and /sys.
umount --lazy "$root/tmp" "$root/run" "$root/dev" "$root/sys" "$root/proc"
rm -rf "$root"/var/lib/apt/lists/* "$root"/var/cache/apt/* "$root"/var/cache/debconf/*-old \
  "$root"/var/log/*.log "$root"/var/log/apt "$root"/var/lib/dpkg/*-old "$root"/var/lib/systemd/random-seed \
  "$root"/etc/ssh/ssh_host_* "$root"/etc/hostname "$root"/etc/update-motd.d/* "$root"/var/lib/dbus/machine-id \
  "$root"/run/* "$root"/tmp/* "$root"/etc/resolv.conf "$root"/etc/iscsi/initiatorname.iscsi
# Only the build may skip flushes. A package that is installed on a node must survive a power cut.
sed -i '/^force-unsafe-io$/d' "$root/etc/dpkg/dpkg.cfg.d/99mmdebstrap"
: > "$root/etc/machine-id"
: > "$root/etc/resolv.conf"
mkdir -p "$root/var/log/journal"
# With this list, the host can work out what an additional package needs.
install -m 0644 "$root/var/lib/dpkg/status" "$out/dpkg-status"

say "extracting the kernel"
cp "$root"/boot/vmlinuz-* "$out/vmlinuz"
sh "$here/initramfs.sh" "$root" > "$out/initrd.img"
chmod 0644 "$out/vmlinuz" "$out/initrd.img"
rm -rf "${root:?}"/boot/* "$root/vmlinuz" "$root/initrd.img" "$root/vmlinuz.old" "$root/initrd.img.old"

say "creating the file system"
# The file is new and sparse, so all unwritten blocks are zero. assume_storage_prezeroed saves the guest from zeroing them later.
truncate -s "$DISK_SIZE" "$work/base.raw"
mke2fs -q -F -t ext4 -L ktcw-root -m 1 -i 32768 -E assume_storage_prezeroed=1,root_owner=0:0 -d "$root" "$work/base.raw"

say "writing the disk"
qemu-img convert -O qcow2 -o cluster_size=64k "$work/base.raw" "$out/base.qcow2"
