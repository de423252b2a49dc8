#!/usr/bin/env bash
# QEMU 10.0.2 (Debian 12's backports): deleting an internal snapshot frees the disk space of its saved memory only if the snapshot was never
# loaded. `loadvm` copies the snapshot's whole mapping to the active disk, including the memory, which qcow2 stores behind the end of the
# disk. No guest can discard it there. `qemu-img check` finds no leak, and `qemu-img map` shows an empty disk.
#
# Seen (a VM with 64 MiB of random data in its memory, and an empty disk):
#   savevm delvm: 0 MiB on the host, 0 snapshots, 0 bytes mapped, no leaks
#   savevm loadvm delvm: 64 MiB on the host, 0 snapshots, 0 bytes mapped, no leaks
#
# Needs apt with bookworm-backports, the libraries that QEMU depends on, and jq. The VM never runs.
set -euo pipefail
version=1:10.0.2+ds-2+deb13u1~bpo12+1
work=$(mktemp -d)
chmod 755 "$work" # apt downloads as a user of its own
trap 'rm -rf -- "$work"' EXIT
cd "$work"
apt-get download -q "qemu-system-x86=$version" "qemu-utils=$version" >/dev/null 2>&1
for package in *.deb; do dpkg-deb -x "$package" root; done
PATH=$work/root/usr/bin:$PATH
head -c 64M /dev/urandom >memory

measure() {
  qemu-img create -q -f qcow2 disk 1G
  { printf '%s one\n' "$@" && echo quit; } |
    timeout 60 qemu-system-x86_64 -machine none -nodefaults -display none -S -monitor stdio \
      -object memory-backend-file,id=ram,size=64M,mem-path=memory -machine memory-backend=ram -m 64 \
      -drive if=none,file=disk,format=qcow2,discard=unmap >/dev/null
  # Rounded down to 8 MiB, which hides the tables.
  echo "$*: $(($(du -m disk | cut -f 1) / 8 * 8)) MiB on the host," \
    "$(qemu-img info --output json disk | jq '.snapshots | length') snapshots," \
    "$(qemu-img map --output json disk | jq '[.[] | select(.data).length] | add // 0') bytes mapped," \
    "$(qemu-img check -q disk && echo no leaks)"
}

{
  measure savevm delvm
  measure savevm loadvm delvm
} | tee seen
diff - seen <<'EXPECTED'
savevm delvm: 0 MiB on the host, 0 snapshots, 0 bytes mapped, no leaks
savevm loadvm delvm: 64 MiB on the host, 0 snapshots, 0 bytes mapped, no leaks
EXPECTED
