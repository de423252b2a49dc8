#!/usr/bin/env bash
# Selects the libvirt for the clusters on this host: the system's, or without systemd (e.g. in a container) a private one in a network
# namespace.
#
#   setup/libvirt.sh ensure        starts libvirt if necessary
#   setup/libvirt.sh exec CMD…     runs a command that can reach libvirt and the VMs
#   setup/libvirt.sh stop          stops and deletes the private libvirt, unless it still has VMs
#   setup/libvirt.sh where         prints which libvirt is used
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

namespace=${KTCW_NETNS:-ktcw}
# Not in the user's home directory, because root owns it.
state=${KTCW_LIBVIRT_DIR:-/var/lib/ktcw-vm/libvirt}
# Tests use other paths.
socket=${KTCW_LIBVIRT_SOCKET:-/run/libvirt/libvirt-sock} kvm=${KTCW_KVM:-/dev/kvm}

private() { as_root "$root/setup/libvirt-private.sh" "$namespace" "$state" "$@"; }
private_is_there() { [ -e "/run/netns/$namespace" ]; }

system_answers() { timeout 10 virsh -q -c qemu:///system version >/dev/null 2>&1; }

# Whether the running libvirtd is in another network namespace, where its VMs cannot be reached from here.
system_is_elsewhere() {
  local file pid
  for file in /run/libvirtd.pid /run/libvirt/libvirtd.pid /run/virtnetworkd.pid /run/libvirt/virtnetworkd.pid; do
    pid=$(cat "$file" 2>/dev/null) || continue
    # If its namespace cannot be read, assume that it is this one.
    if [ -e "/proc/$pid/ns/net" ] && [ "$(readlink "/proc/$pid/ns/net" || readlink /proc/self/ns/net)" != "$(readlink /proc/self/ns/net)" ]; then
      return 0
    fi
  done
  return 1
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
  if private_is_there; then
    private start
    return
  fi
  command -v virsh >/dev/null || die "$EX_HOST" "libvirt is not installed; run: make setup"
  if [ -d /run/systemd/system ]; then
    ensure_system
    join_kvm
  elif system_answers && ! system_is_elsewhere; then
    join_kvm
  else
    say "no systemd: starting a private libvirt in network namespace '$namespace' ($state)"
    private start
  fi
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
  if private_is_there; then
    if [ "$EUID" -eq 0 ]; then exec "$root/setup/libvirt-private.sh" "$namespace" "$state" exec "$@"; fi
    # sudo closes file descriptors, so pass a path. This shell keeps running, and stays in the network namespace of the caller.
    [ -z "${KTCW_CALLER_NETNS:-}" ] || export KTCW_CALLER_NETNS=/proc/$$/ns/net
    private exec "$@"
    return
  fi
  groups=$(inactive_groups)
  if [ -n "$groups" ]; then as_member "$groups" "$@"; fi
  exec "$@"
}

# The names of the clusters to which these VMs belong.
clusters_of() {
  tr ' ' '\n' <<<"$1" | sed -nE 's/^(.+)-(controller|worker)-[0-9]+$/\1/p' | sort -u
}

stop() {
  private_is_there || return 0
  local left
  private start
  left=$(private exec virsh -q -c qemu:///system list --all --name | paste -sd ' ')
  if [ -n "${left// /}" ]; then
    say "the private libvirt keeps running because it still has VMs: $left"
    local cluster
    for cluster in $(clusters_of "$left"); do
      say "to delete cluster $cluster: bin/ktcw-vm down -c $cluster; then run make down again"
    done
    return 0
  fi
  private stop
  as_root rm -rf -- "$state"
  [ -n "${KTCW_LIBVIRT_DIR:-}" ] || as_root rmdir --ignore-fail-on-non-empty -- "$(dirname "$state")"
  say "deleted the private libvirt in namespace '$namespace'"
}

where() {
  if private_is_there; then
    echo "qemu:///system in network namespace $namespace ($state)"
  elif system_answers && ! system_is_elsewhere; then
    echo "qemu:///system of this host"
  else
    die "$EX_HOST" "libvirt is not running; run: make setup"
  fi
}

verb=${1:-}
[ $# -eq 0 ] || shift
case $verb in
  ensure) ensure ;;
  exec) run_there "$@" ;;
  stop) stop ;;
  where) where ;;
  *) die 2 "usage: setup/libvirt.sh ensure | exec CMD… | stop | where" ;;
esac
