#!/usr/bin/env bash
# Gives an ordinary user access to libvirt: through groups to the system's, or through sudo to the private one that ktcw-vm starts on a
# host without systemd.
#
#   setup/libvirt.sh ensure        starts the system's libvirt, and adds the user to its groups
#   setup/libvirt.sh exec CMD…     runs a command with that access
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# Tests use other paths.
socket=${KTCW_LIBVIRT_SOCKET:-/run/libvirt/libvirt-sock} kvm=${KTCW_KVM:-/dev/kvm}

system_answers() { timeout 10 virsh -q -c qemu:///system version >/dev/null 2>&1; }

uses_private() {
  [ -d "${KTCW_LIBVIRT_DIR:-/var/lib/ktcw-vm/libvirt}/pids" ] || { [ ! -d /run/systemd/system ] && [ ! -S "$socket" ]; }
}

is_member() { id -nG "$(id -un)" | tr ' ' '\n' | grep -qxF -- "$1"; }

# The group that this user must join to open /dev/kvm. Empty if that is not needed or would not help.
kvm_group() {
  local group mode
  if [ "$EUID" -eq 0 ] || [ ! -e "$kvm" ] || { [ -r "$kvm" ] && [ -w "$kvm" ]; }; then return 0; fi
  read -r group mode < <(stat -c '%G %A' "$kvm")
  case $group:${mode:4:2} in root:* | UNKNOWN:*) ;; *:rw) echo "$group" ;; esac
}

# Groups of the user that are not active in this login session yet; `sg` activates them. libvirt comes first, so that it is the
# innermost `sg`: some versions replace the group instead of adding one.
inactive_groups() {
  [ "$EUID" -ne 0 ] || return 0
  if [ -S "$socket" ] && [ ! -w "$socket" ] && is_member libvirt; then echo libvirt; fi
  local group
  group=$(kvm_group)
  if [ -n "$group" ] && is_member "$group" && command -v sg >/dev/null; then echo "$group"; fi
}

# Quotes arguments for a shell, because sg takes a command line.
quoted() {
  local word
  for word; do printf "'%s' " "${word//\'/\'\\\'\'}"; done
}

# as_member GROUPS CMD…: runs a command with these groups, through nested calls of sg.
as_member() {
  local group line
  line="exec $(quoted "${@:2}")"
  for group in $1; do line="exec sg $(quoted "$group" -c "$line")"; done
  exec sh -c "$line"
}

# libvirt's own user can use KVM already, but ktcw-vm boots a test VM as this user.
join_kvm() {
  local group
  group=$(kvm_group)
  if [ -z "$group" ] || is_member "$group"; then return; fi
  say "adding $(id -un) to group $group, which has access to $kvm"
  (as_root usermod --append --groups "$group" "$(id -un)") ||
    say "that failed. VMs will run several times slower, without KVM, until root runs: usermod --append --groups $group $(id -un)"
}

start_system() {
  local unit
  for unit in libvirtd.socket virtqemud.socket virtnetworkd.socket virtstoraged.socket; do
    systemctl cat "$unit" >/dev/null 2>&1 || continue
    as_root systemctl start "$unit"
    case $unit in libvirtd.*) break ;; esac # the monolithic daemon has all drivers
  done
}

ensure() {
  command -v virsh >/dev/null || die "$EX_HOST" "libvirt is not installed; run: make setup"
  if uses_private; then return; fi
  if [ -d /run/systemd/system ]; then ensure_system; fi
  join_kvm
}

ensure_system() {
  system_answers && return
  start_system
  system_answers && return
  if [ "$EUID" -ne 0 ] && as_root timeout 10 virsh -q -c qemu:///system version >/dev/null; then
    if ! is_member libvirt; then
      say "adding $(id -un) to group libvirt, which has access to qemu:///system"
      as_root usermod --append --groups libvirt "$(id -un)"
    fi
    if system_answers || sg libvirt -c 'timeout 10 virsh -q -c qemu:///system version >/dev/null'; then return; fi
  fi
  die "$EX_HOST" "qemu:///system does not answer; for details run 'virsh -c qemu:///system version' and 'journalctl -u libvirtd'"
}

run_there() {
  [ $# -gt 0 ] || die 2 "usage: setup/libvirt.sh exec CMD…"
  local groups
  if [ "$EUID" -ne 0 ] && uses_private && command -v sudo >/dev/null; then
    exec "$root/setup/for-user.sh" "$@"
  fi
  groups=$(inactive_groups)
  if [ -n "$groups" ]; then as_member "$groups" "$@"; fi
  exec "$@"
}

verb=${1:-}
[ $# -eq 0 ] || shift
case $verb in
  ensure) ensure ;;
  exec) run_there "$@" ;;
  *) die 2 "usage: setup/libvirt.sh ensure | exec CMD…" ;;
esac
