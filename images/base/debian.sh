#!/bin/sh
# Installs a list of Debian packages into a tar archive. Runs as root in its own mount and PID namespaces, and in a user namespace if
# the caller is not root.
#
#   debian.sh VARIANT PACKAGES MIRROR SUITE KEYRING OUT
#
# Writes OUT/rootfs.tar and OUT/packages.txt, which lists the name and version of each installed package.
set -eu
variant=$1 packages=$2 mirror=$3 suite=$4 keyring=$5 out=$6

include=$(sed 's/#.*//' "$packages" | tr -s ' \n' ',,' | sed 's/^,//; s/,$//')
# Uses the suite and its updates. Security updates are in a separate archive that not every mirror has. They are left out, because nodes
# run only for days, in a private network behind NAT.
cat > "$out/sources.list" <<LIST
deb [signed-by=$keyring] $mirror $suite main
deb [signed-by=$keyring] $mirror $suite-updates main
LIST

# Excludes documentation, SysV init scripts (they make `systemctl enable` take three seconds), the database of hardware vendors,
# podman's test program, DHCP for containers, and the hook that would build Debian's initrd.
mmdebstrap --mode=root --variant="$variant" --format=tar --skip=check/qemu,output/dev \
  --include="$include" \
  --aptopt='Apt::Install-Recommends "false"' \
  --aptopt='Acquire::Languages "none"' \
  --aptopt='Acquire::Retries "3"' \
  --dpkgopt=force-unsafe-io \
  --dpkgopt='path-exclude=/usr/share/doc/*' \
  --dpkgopt='path-include=/usr/share/doc/*/copyright' \
  --dpkgopt='path-exclude=/usr/share/man/*' \
  --dpkgopt='path-exclude=/usr/share/info/*' \
  --dpkgopt='path-exclude=/usr/share/locale/*' \
  --dpkgopt='path-exclude=/usr/share/i18n/*' \
  --dpkgopt='path-exclude=/usr/share/lintian/*' \
  --dpkgopt='path-exclude=/usr/share/bug/*' \
  --dpkgopt='path-exclude=/etc/init.d/*' \
  --dpkgopt='path-exclude=/usr/lib/udev/hwdb.d/20-*' \
  --dpkgopt='path-exclude=/usr/libexec/podman/podman-testing' \
  --dpkgopt='path-exclude=/usr/lib/podman/netavark-dhcp-proxy-client' \
  --dpkgopt='path-exclude=/usr/lib/cni/dhcp' \
  --dpkgopt='path-exclude=/etc/kernel/postinst.d/initramfs-tools' \
  --customize-hook="chroot \"\$1\" dpkg-query -W -f '\${Package} \${Version}\\n' > '$out/packages.txt'" \
  "$suite" "$out/rootfs.tar" "$out/sources.list" </dev/null
rm "$out/sources.list"
