# Gives a running VM of a fork its own identity. identity.rs puts the assignments of the variables before this script.
# shellcheck shell=bash disable=SC2154
set -eu
printf '%s' "$private_key" >/etc/ssh/ssh_host_ed25519_key
printf '%s' "$public_key" >/etc/ssh/ssh_host_ed25519_key.pub

# The new key changes the seed. Without this, cloud-init would run again at the next boot and overwrite edited files.
cp --archive --no-target-directory /var/lib/cloud/instance/ "/var/lib/cloud/instances/$instance_id"

read -r old_id </etc/machine-id
if [ "$old_id" != "$machine_id" ]; then
  echo "$machine_id" >/etc/machine-id
  mv --no-target-directory "/var/log/journal/$old_id" "/var/log/journal/$machine_id"
fi

# The kernel generates only one boot ID, so a file covers it, as in a container of systemd-nspawn.
cat /proc/sys/kernel/random/uuid >/run/ktcw-boot-id
mountpoint --quiet /proc/sys/kernel/random/boot_id || mount --bind /run/ktcw-boot-id /proc/sys/kernel/random/boot_id
# Podman refuses to work if this file has another boot ID.
[ ! -e /run/libpod/alive ] || cat /run/ktcw-boot-id >/run/libpod/alive

# Both read their identity only when they start. Open SSH connections stay open.
systemctl restart systemd-journald.service ssh.service
sync
