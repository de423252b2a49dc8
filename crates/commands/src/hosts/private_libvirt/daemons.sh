#!/bin/bash
# Runs a private libvirt for tests and for hosts without systemd: daemons, networks and VMs are in one network namespace, and all files
# are in one directory. It does not touch the host's own libvirt, and the VMs cannot reach other networks.
#
#   daemons.sh NAMESPACE STATE_DIR start           idempotent; returns when libvirt answers
#   daemons.sh NAMESPACE STATE_DIR exec CMD…       runs CMD in that network, with that libvirt as qemu:///system
#   daemons.sh NAMESPACE STATE_DIR stop            idempotent; powers off the VMs and stops the daemons
#   daemons.sh NAMESPACE STATE_DIR status          exit code 0 if libvirt answers
#
# libvirt (but not the VMs) can also be reached from outside, as qemu+unix:///system?socket=STATE_DIR/run/libvirt-sock.
#
# libvirt's directories are compiled in (/etc/libvirt, /var/lib/libvirt, /run/libvirt, …), so a private mount namespace has directories
# of STATE_DIR mounted over them. virtlogd keeps that namespace alive; a crash leaves no mounts behind.
set -euo pipefail

usage() { echo "usage: $0 NAMESPACE STATE_DIR start | exec CMD… | stop | status" >&2; exit 2; }
fail() { echo "private libvirt: $*" >&2; exit 1; }

[ $# -ge 3 ] || usage
namespace=$1 state=$2 verb=$3
shift 3
[[ $namespace =~ ^[a-z][a-z0-9-]{0,30}$ ]] || fail "'$namespace' is not a namespace name ([a-z][a-z0-9-]*)"
[ "$(id -u)" = 0 ] || fail "must run as root (network and mount namespaces)"
PATH=$PATH:/usr/sbin:/sbin

# alive PID_FILE PROGRAM: prints the PID if it is PROGRAM in this mount namespace. A PID file from before a crash may name another
# process.
alive() {
    local pid
    pid=$(cat "$1" 2>/dev/null) && [ -n "$pid" ] && [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = "$2" ] || return 1
    grep -qs " /run/libvirt " "/proc/$pid/mountinfo" && [ -e "/proc/$pid/root$marker" ] || return 1
    echo "$pid"
}

inside() { nsenter --target "$(alive "$pids/virtlogd.pid" virtlogd)" --mount --net -- "$@"; }

answers() { alive "$pids/libvirtd.pid" libvirtd >/dev/null && inside timeout 5 virsh -q -c qemu:///system version >/dev/null 2>&1; }

configure() {
    mkdir -p "$state"/{etc/libvirt/qemu/networks,lib/{images,qemu,dnsmasq,boot},log/qemu,cache,run,pids}
    chmod 0711 "$state" "$state/lib" "$state/lib/images"
    # VMs run as root, because other users may not have access to STATE_DIR.
    # No cgroups: VMs with the same name and ID in two libvirts would share a group. No core dumps: sudo may forbid them.
    printf '%s\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'cgroup_controllers = []' \
        'namespaces = []' 'max_core = 0' >"$state/etc/libvirt/qemu.conf"
    printf '%s\n' 'unix_sock_rw_perms = "0700"' 'auth_unix_rw = "none"' 'auth_unix_ro = "none"' \
        "host_uuid = \"$(cat "$state/etc/host-uuid" 2>/dev/null || tee "$state/etc/host-uuid" </proc/sys/kernel/random/uuid)\"" \
        >"$state/etc/libvirt/libvirtd.conf"
    : >"$state/etc/libvirt/virtlogd.conf"
}

# end PID_FILE PROGRAM: sends SIGTERM, then SIGKILL after 5 s.
end() {
    local pid
    pid=$(alive "$1" "$2") || return 0
    kill "$pid" 2>/dev/null || return 0
    for _ in $(seq 50); do kill -0 "$pid" 2>/dev/null || return 0; sleep 0.1; done
    kill -9 "$pid" 2>/dev/null || true
}

# If the daemons were killed, the namespace still has their bridges. The new libvirtd does not know them, and could not start its networks.
remove_stale_bridges() {
    local bridge
    [ -e "$state/made-namespace" ] || return 0
    for bridge in $(ip -n "$namespace" -brief link show type bridge | awk '/^kt.*NO-CARRIER/ { print $1 }'); do
        ip -n "$namespace" link delete "$bridge"
    done
}

start() {
    for program in libvirtd virtlogd virsh unshare nsenter ip dnsmasq; do
        command -v "$program" >/dev/null || fail "$program is not installed"
    done
    [ -x /usr/libexec/qemu-kvm ] || command -v qemu-system-x86_64 >/dev/null || fail "qemu-system-x86_64 is not installed"
    if [ ! -e "/run/netns/$namespace" ]; then
        ip netns add "$namespace"
        touch "$state/made-namespace"
    fi
    ip -n "$namespace" link set lo up
    if ! alive "$pids/virtlogd.pid" virtlogd >/dev/null; then
        end "$pids/libvirtd.pid" libvirtd
        rm -f "$pids"/*.pid
        # Delete stale sockets and PID files.
        rm -rf "${state:?}/run"
        mkdir "$state/run"
        remove_stale_bridges
        # Mounts propagate only inwards, except in /run/netns: network namespaces that are created inside (for forks) must be visible outside.
        # A mount that another one covers stays shared, so only those that get our mounts are checked.
        # shellcheck disable=SC2016
        nsenter --net="/run/netns/$namespace" unshare --mount --propagation unchanged -- bash -euc '
            state=$1
            while read -r _ _ _ _ at _; do
                [ "$at" = /run/netns ] || mount --make-slave "$(printf %b "$at")" || true
            done <<<"$(</proc/self/mountinfo)"
            check_private() {
                id=$(sed -n "s/^mnt_id:\s*//p" /proc/self/fdinfo/0 <"$1")
                if grep -q "^$id .* shared:" /proc/self/mountinfo; then echo "could not make the mount of $1 private" >&2 && exit 1; fi
            }
            check_private /sys
            mount -t sysfs sysfs /sys # show the interfaces of this namespace in /sys/class/net, as `ip netns exec` does
            for pair in run:/run/libvirt etc/libvirt:/etc/libvirt lib:/var/lib/libvirt log:/var/log/libvirt cache:/var/cache/libvirt; do
                mkdir -p "${pair#*:}"
                check_private "${pair#*:}"
                mount --bind "$state/${pair%%:*}" "${pair#*:}"
            done
            # Builds and downloads return to the outer network (crates/adapters/src/netns.rs).
            touch "$2" /run/libvirt/outer-network
            mount --bind "/proc/$3/ns/net" /run/libvirt/outer-network
            exec virtlogd --daemon --pid-file "$state/pids/virtlogd.pid"
        ' bash "$state" "$marker" $$ 9>&-
        for _ in $(seq 50); do alive "$pids/virtlogd.pid" virtlogd >/dev/null && break; sleep 0.1; done
        alive "$pids/virtlogd.pid" virtlogd >/dev/null || fail "virtlogd did not start; see $state/log"
    fi
    if ! alive "$pids/libvirtd.pid" libvirtd >/dev/null; then
        rm -f "$pids/libvirtd.pid"
        inside libvirtd --daemon --pid-file "$pids/libvirtd.pid" 9>&-
    fi
    for _ in $(seq 100); do answers && return 0; sleep 0.1; done
    fail "libvirtd did not answer within 10 s; see $state/log"
}

stop() {
    if alive "$pids/virtlogd.pid" virtlogd >/dev/null; then
        answers || start || true # only libvirtd can stop VMs and networks
        if answers; then
            local thing
            for thing in $(inside virsh -q list --name); do inside virsh -q destroy "$thing" || true; done
            for thing in $(inside virsh -q net-list --name); do inside virsh -q net-destroy "$thing" || true; done
        fi
        end "$pids/libvirtd.pid" libvirtd
        end "$pids/virtlogd.pid" virtlogd # the mount namespace ends with its last process
    fi
    if [ -e "$state/made-namespace" ]; then
        ip netns del "$namespace" 2>/dev/null || true
        rm -f "$state/made-namespace"
    fi
}

case $verb in start | stop | exec | status) ;; *) usage ;; esac
[ "$verb" = exec ] || umask 022 # a user must find it, and reach its socket
mkdir -p "$state"
state=$(realpath "$state") pids=$state/pids marker=/run/libvirt/.private-$namespace
if [ "$verb" = start ] || [ "$verb" = stop ]; then
    exec 9>"$state/lock"
    flock --wait 60 9 || fail "another start or stop is in progress ($state/lock)"
fi
case $verb in
start)
    configure
    start
    ;;
stop) stop ;;
status) answers || fail "libvirt does not answer in $namespace ($state)" ;;
exec)
    [ $# -gt 0 ] || usage
    pid=$(alive "$pids/virtlogd.pid" virtlogd) || fail "not running in namespace $namespace with the directory $state; check KTCW_NETNS and KTCW_LIBVIRT_DIR"
    # Open the working directory again, in the new mount namespace: renaming files between mounts fails.
    # shellcheck disable=SC2016
    exec nsenter --target "$pid" --mount --net -- bash -c 'cd "$1" && exec "${@:2}"' ktcw-vm "$PWD" "$@"
    ;;
esac
