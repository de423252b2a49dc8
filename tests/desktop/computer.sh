#!/usr/bin/env bash
# A user's computer for the tests: Debian 13 in a container, with systemd, logind and polkit, and without libvirt or sg.
# Its user is ann, whose sudo asks for the password "correct-horse". It has a router, and no other network.
#
#   computer.sh template        prints the directory of a new computer, and builds it if the cache has none
#   computer.sh DIR create      copies that to DIR
#   computer.sh DIR on | off    DIR/files is /files inside, and this computer's Rust is /opt/rust
#   computer.sh DIR login       a new login of ann, with a terminal that this script's input and output are connected to
#   computer.sh DIR root LINE   runs a line of shell as root
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"

# What the tests let apt install is in a repository inside the computer, so that they need no mirror.
build_template() {
  local fresh=$1 mirror installable
  # shellcheck disable=SC2016  # apt's own placeholder
  mirror=${MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | sed -n 1p)}
  installable=$(awk '$1 ~ /^(build|run|emulation|extra)/ { printf "%s ", $3 }' "$root/setup/requirements.txt")
  # shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
  unshare --mount mmdebstrap --quiet --mode=root --variant=important --skip=check/qemu --dpkgopt=force-unsafe-io \
    --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
    --include=dbus,libpam-systemd,polkitd,sudo,git,make,python3-dbus,python3-gi \
    --customize-hook='mkdir -p "$1/srv/packages/partial"' \
    --customize-hook='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq --download-only -o Dir::Cache::Archives="$1/srv/packages" install '"$installable apparmor" \
    trixie "$fresh" "deb $mirror trixie main" </dev/null
  chroot "$fresh" bash -euc '
    cd /srv/packages && apt-ftparchive packages . >Packages
    echo "deb [trusted=yes] file:/srv/packages ./" >/etc/apt/sources.list
    echo "127.0.0.1 localhost desktop" >/etc/hosts
    echo "nameserver 192.0.2.1" >/etc/resolv.conf
    echo desktop >/etc/hostname
    rm /usr/bin/sg /usr/bin/newgrp
    # Shorter than the build of ktcw-vm, so that any use of sudo after it would ask again.
    echo "Defaults timestamp_timeout=3" >/etc/sudoers.d/timeout
    useradd --create-home --shell /bin/bash --groups sudo ann
    chpasswd <<<ann:correct-horse'
}

template() {
  local key template
  key=$(declare -f build_template | cat - "$root/setup/requirements.txt" | sha256sum | cut -c 1-16)
  # Not in the cache, whose files the runner gives to its user.
  template=$target/e2e/desktop-$key
  if [ ! -d "$template" ]; then
    rm -rf --one-file-system -- "$target"/e2e/desktop-*
    mkdir -p "$target/e2e"
    build_template "$target/e2e/desktop-incomplete" >&2
    mv "$target/e2e/desktop-incomplete" "$template"
  fi
  echo "$template"
}

create() {
  mkdir -p "$dir/files"
  cp --archive --reflink=auto "$(template)" "$dir/root"
  # A device node of its own, because the container changes its group and its access control list.
  if [ -e /dev/kvm ]; then echo 'c /dev/kvm 0660 root kvm - 10:232' >"$dir/root/etc/tmpfiles.d/kvm.conf"; fi
}

enter() { nsenter --all --target "$(head -n 1 "$cgroup/payload/init.scope/cgroup.procs")" env -i PATH=/usr/sbin:/usr/bin "$@"; }

# within SECONDS CMD…
within() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" 2>/dev/null; do
    [ "$SECONDS" -lt "$deadline" ] || die 1 "timed out: ${*:2}; see $dir/console.log"
    sleep 0.5
  done
}

on() {
  mkdir -p "$cgroup"
  # nspawn takes the cgroup that it starts in, and does without a systemd outside.
  # shellcheck disable=SC2016
  SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 setsid --fork sh -c 'echo $$ >"$0/cgroup.procs" && exec "$@"' "$cgroup" \
    systemd-nspawn --boot --directory "$dir/root" --machine ktcw-desktop --keep-unit --register=no --link-journal=no \
    --private-network --resolv-conf=off --console=read-only --capability=CAP_BPF,CAP_IPC_LOCK --system-call-filter=bpf \
    --bind-ro "$dir/files:/files" --bind-ro "$(cd "$root" && rustc --print sysroot):/opt/rust" </dev/null >>"$dir/console.log" 2>&1
  within 90 enter systemctl --quiet is-active multi-user.target
  enter bash -euc '
    ip netns add router
    ip link add lan type veth peer name lan netns router
    ip -n router address add 192.0.2.1/24 dev lan && ip -n router link set lan up
    ip address add 192.0.2.2/24 dev lan && ip link set lan up && ip route add default via 192.0.2.1'
}

off() {
  [ -d "$cgroup" ] || return 0
  enter systemctl poweroff 2>/dev/null || echo 1 >"$cgroup/cgroup.kill"
  within 400 grep -qx 'populated 0' "$cgroup/cgroup.events"
  find /sys/fs/cgroup -depth -type d -path "*/${cgroup##*/}*" -delete
}

if [ "${1:-}" = template ]; then template && exit; fi
dir=${1:?see the top of this file for the usage}
cgroup=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/ktcw-desktop-$(sha256sum <<<"$dir" | cut -c 1-8)
case ${2:-} in
  create | on | off) "$2" ;;
  # Through PAM, so that logind and polkit know the session.
  login) enter systemd-run --quiet --collect --pty --uid=ann --property=PAMName=login --working-directory=/home/ann bash --login --noediting ;;
  root) enter bash -euc "$3" ;;
  *) die 2 "see the top of this file for the usage" ;;
esac
