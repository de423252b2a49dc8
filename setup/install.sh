#!/usr/bin/env bash
# Usage: setup/install.sh [build] [run] [test] [e2e] [browser] [ci] [dist]   (default: build run)
# Installs missing dependencies on Debian and Ubuntu. On other distributions, lists them and exits with code 69.
# `browser` is for tests of the HTML report. `ci` is for tests that only run in CI: they need an SSH server.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# Group, test, Debian package. The tests look for files instead of installed packages, so that they work on every distribution.
needs() {
  cat <<'TABLE'
build cmd:pkg-config                        pkg-config
build pc:libvirt                            libvirt-dev
build cmd:protoc                            protobuf-compiler
build include:google/protobuf/empty.proto   libprotobuf-dev
build cmd:cc                                gcc
build include:stdio.h                       libc6-dev
run   cmd:qemu-system-x86_64                qemu-system-x86
run   cmd:qemu-img                          qemu-utils
run   cmd:libvirtd,virtqemud                libvirt-daemon-system
run   driver:qemu                           libvirt-daemon-driver-qemu
run   driver:network                        libvirt-daemon-system
run   driver:storage                        libvirt-daemon-system
run   lib:faketime/libfaketimeMT.so.1       libfaketime
run   cmd:virtlogd                          libvirt-daemon-system
run   cmd:virsh                             libvirt-clients
run   cmd:dnsmasq                           dnsmasq-base
run   cmd:iptables                          iptables
run   cmd:nft                               nftables
run   cmd:ip                                iproute2
run   cmd:ping                              iputils-ping
run   cmd:mmdebstrap                        mmdebstrap
run   cmd:gpg                               gpg
run   file:/usr/share/keyrings/debian-archive-keyring.gpg,/usr/share/keyrings/debian-archive-keyring.pgp debian-archive-keyring
run   file:/etc/ssl/certs/ca-certificates.crt ca-certificates
run   cmd:newuidmap                         uidmap
run   cmd:mke2fs                            e2fsprogs
run   cmd:zstd                              zstd
run   cmd:setpriv                           util-linux
run   cmd:curl                              curl
test  cmd:xmllint                           libxml2-utils
test  cmd:isoinfo                           genisoimage
test  python:yaml                           python3-yaml
test  cmd:shellcheck                        shellcheck
test  cmd:openssl                           openssl
test  cmd:ssh-keygen                        openssh-client
test  cmd:jq                                jq
e2e   python:pytest                         python3-pytest
e2e   cmd:psql                              postgresql-client
e2e   cmd:docker-registry                   docker-registry
e2e   cmd:skopeo                            skopeo
e2e   cmd:sshd                              openssh-server
e2e   cmd:wg                                wireguard-tools
e2e   cmd:wireguard-go                      wireguard-go
browser cmd:chromium,chromium-browser,google-chrome chromium
ci    cmd:sshd                              openssh-server
dist  cmd:dpkg-shlibdeps                    dpkg-dev
TABLE
}

present() {
  local what=${1#*:} name
  case $1 in
    cmd:* | file:*) # any of a comma-separated list
      for name in ${what//,/ }; do
        case $1 in
          cmd:*) if command -v "$name" >/dev/null; then return 0; fi ;;
          file:*) if [ -e "$name" ]; then return 0; fi ;;
        esac
      done
      return 1
      ;;
    pc:*) command -v pkg-config >/dev/null && pkg-config --exists "$what" ;;
    include:*) compgen -G "/usr/include/$what" >/dev/null || compgen -G "/usr/local/include/$what" >/dev/null ||
      compgen -G "/usr/include/*-linux-gnu*/$what" >/dev/null ;;
    lib:*) compgen -G "/usr/lib*/$what" >/dev/null || compgen -G "/usr/lib/*-linux-gnu*/$what" >/dev/null ;;
    driver:*) compgen -G "/usr/lib*/libvirt/connection-driver/libvirt_driver_$what.so" >/dev/null ||
      compgen -G "/usr/lib/*-linux-gnu*/libvirt/connection-driver/libvirt_driver_$what.so" >/dev/null ;;
    # Only the system's Python finds packaged modules, and it may not be the first on the PATH.
    python:*) /usr/bin/python3 -c "import $what" 2>/dev/null || python3 -c "import $what" 2>/dev/null ;;
    *) die 2 "unknown test: $1" ;;
  esac
}

# Checks Rust and Go. Distributions have too old versions, so the user must install them.
toolchains() {
  local want have bad=0
  want=$(sed -n 's/^rust-version *= *"\(.*\)"/\1/p' "$root/Cargo.toml")
  have=$(cd "$root" && cargo --version 2>/dev/null | cut -d' ' -f2) || have=
  if [ -z "$have" ]; then
    say "cargo is missing: install Rust $want or newer with rustup (https://rustup.rs), then open a new shell"
    bad=1
  elif ! version_at_least "$have" "$want"; then
    say "cargo $have is too old (need $want or newer); run: rustup update stable"
    bad=1
  fi
  want=$(sed -n 's/^go \([0-9.]*\)$/\1/p' "$root"/images/*/go.mod | sort -V | tail -n 1)
  have=$(cd / && GOTOOLCHAIN=local go env GOVERSION 2>/dev/null | sed 's/^go//; s/ .*//') || have=
  if [ -z "$have" ]; then
    say "go is missing: install Go $want or newer (https://go.dev/doc/install); Kubernetes and etcd are built from source"
    bad=1
  elif ! version_at_least "$have" "$want" && ! go_switches "$want"; then
    say "go $have is too old (need $want or newer): https://go.dev/doc/install"
    bad=1
  fi
  [ "$bad" -eq 0 ] || die "$EX_HOST" "no packages were installed"
}

# Whether go can download the required version itself (since 1.21, unless disabled).
go_switches() { (cd / && GOTOOLCHAIN="go$1+auto" go version >/dev/null 2>&1); }

# Without KVM, Linux 6.12 crashes on older versions of QEMU (double fault after cmpxchg16b). A test checks that the program has the same
# limit (crates/image/src/accel/qemu.rs).
safe_qemu=8.2

# KTCW_KEEP_QEMU=1 keeps an older QEMU. It works with KVM; without KVM, ktcw-vm refuses it.
qemu_is_unsafe() {
  [ "${KTCW_KEEP_QEMU:-}" != 1 ] && [ -n "${1:-}" ] && ! version_at_least "$1" "$safe_qemu"
}

qemu_here() { qemu-system-x86_64 --version 2>/dev/null | sed -n 's/^QEMU emulator version \([0-9][0-9.]*\).*/\1/p'; }

# Shows the output of apt-get only if it fails.
apt_get() {
  local log status=0
  log=$(mktemp) || return 1
  as_root env DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=300 \
    -o Dpkg::Options::=--force-confold "$@" >"$log" 2>&1 </dev/null || status=$?
  [ "$status" -eq 0 ] || tail -n 30 "$log" >&2
  rm -f "$log"
  return "$status"
}

apt_install() {
  say "installing (about a minute): $*"
  apt_get install --no-install-recommends "$@" ||
    die "$EX_HOST" "apt-get failed. To install them yourself: apt-get install --no-install-recommends $*"
}

qemu_candidate() { apt-cache policy "$@" qemu-system-x86 | sed -n 's/^ *Candidate: \([0-9]*:\)\{0,1\}\([0-9][0-9.]*\).*/\2/p'; }

# Installs a newer QEMU from backports, using the configured Debian mirror.
qemu_from_backports() {
  local codename=$1 suite=$1-backports uri entry=/etc/apt/sources.list.d/ktcw-backports.sources
  local keyring=/usr/share/keyrings/debian-archive-keyring.gpg added=no
  if ! grep -q " $suite\$" <(indextargets); then
    uri=$(indextargets | sed -n "s/ $codename\$//p" | head -n 1)
    [ -n "$uri" ] || die "$EX_HOST" "cannot install a newer QEMU: no apt source for $codename is configured"
    say "adding $entry ($suite) to install QEMU $safe_qemu or newer; older versions crash VMs without KVM"
    printf 'Types: deb\nURIs: %s\nSuites: %s\nComponents: main\nSigned-By: %s\n' "$uri" "$suite" "$keyring" |
      as_root tee "$entry" >/dev/null
    added=yes
    apt_get update || true
  fi
  if ! version_at_least "$(qemu_candidate -t "$suite")" "$safe_qemu"; then
    if [ "$added" = yes ]; then
      as_root rm -f "$entry"
      apt_get update || true
    fi
    say "$suite has no QEMU $safe_qemu or newer; keeping the installed version. ktcw-vm can use it only with KVM"
    return 1
  fi
  apt_install -t "$suite" qemu-system-x86 qemu-utils
  # libvirt caches the capabilities of the old QEMU.
  as_root sh -c 'rm -f /var/cache/libvirt/qemu/capabilities/*.xml'
  if [ -d /run/systemd/system ]; then as_root systemctl try-restart libvirtd.service virtqemud.service || true; fi
}

# Prints mirror and code name of each configured suite.
indextargets() {
  # shellcheck disable=SC2016  # apt's own placeholders
  apt-get indextargets --format '$(REPO_URI) $(CODENAME)' 'Created-By: Packages' 'Component: main' | sort -u
}

# The VM image needs a Debian mirror. On Ubuntu, apt has none, so the user must provide one.
check_mirror() {
  local id
  id=$(sed -n 's/^ID=//p' /etc/os-release 2>/dev/null | tr -d '"')
  if [ "$id" = debian ] || [ -n "${MIRROR:-}" ] || ! command -v apt-get >/dev/null; then return; fi
  if [ -n "$(find "$cache/images" -maxdepth 2 -name image.json -print -quit 2>/dev/null)" ]; then return; fi
  # shellcheck disable=SC2016  # apt's own placeholders
  if grep -qE ' Debian$|/debian/? ' <(apt-get indextargets --format '$(REPO_URI) $(ORIGIN)' 'Created-By: Packages'); then return; fi
  say "the VM image is built from Debian packages, but apt has no Debian mirror configured"
  die "$EX_HOST" "choose one from www.debian.org/mirror/list and run: make up MIRROR=http://ARCHIVE/debian"
}

[ $# -gt 0 ] || set -- build run
for group; do
  case $group in build | run | test | e2e | browser | ci | dist) ;; *) die 2 "unknown group '$group'; use build, run, test, e2e, browser, ci or dist" ;; esac
done
case " $* " in *" build "*) toolchains ;; esac
case " $* " in *" run "*) check_mirror ;; esac

missing=() packages=()
while read -r group seen package; do
  case " $* " in *" $group "*) ;; *) continue ;; esac
  present "$seen" || {
    missing+=("${seen#*:} ($package)")
    case " ${packages[*]} " in *" $package "*) ;; *) packages+=("$package") ;; esac
  }
done < <(needs)
upgrade=no
case " $* " in *" run "*) if qemu_is_unsafe "$(qemu_here)"; then upgrade=yes; fi ;; esac
[ "${#missing[@]}" -gt 0 ] || [ "$upgrade" = yes ] || exit 0

# shellcheck source=/dev/null
. /etc/os-release
case " ${ID:-} ${ID_LIKE:-} " in *" debian "* | *" ubuntu "*) debian=yes ;; *) debian=no ;; esac
if [ "$debian" = no ] || ! command -v apt-get >/dev/null; then
  say "on ${PRETTY_NAME:-this distribution}, install the missing dependencies yourself (Debian's package names in brackets):"
  [ "${#missing[@]}" -eq 0 ] || printf '  %s\n' "${missing[@]}" >&2
  [ "$upgrade" = no ] || say "also install QEMU $safe_qemu or newer; older versions crash VMs without KVM"
  case " ${packages[*]} " in *" chromium "*) say "to skip the tests that need a browser: make e2e KTCW_NO_BROWSER=1" ;; esac
  exit "$EX_HOST"
fi

if [ "$EUID" -ne 0 ]; then
  command -v sudo >/dev/null || die "$EX_HOST" "missing packages: ${packages[*]}; run this as root, because sudo is not installed"
  say "installing packages as root; sudo may ask for your password"
fi
apt_get update || say "apt-get update failed; using the existing package lists"
if ! browser_available; then
  groups=() rest=()
  for group; do [ "$group" = browser ] || groups+=("$group"); done
  for package in "${packages[@]}"; do [ "$package" = chromium ] || rest+=("$package"); done
  set -- "${groups[@]}"
  packages=("${rest[@]}")
fi
if [ "$upgrade" = no ] && qemu_is_unsafe "$(qemu_candidate)"; then
  # QEMU must be installed anyway, so install the newer version now.
  case " ${packages[*]} " in *" qemu-"*) upgrade=yes ;; esac
fi
if [ "$upgrade" = yes ] && qemu_from_backports "${VERSION_CODENAME:?no VERSION_CODENAME in /etc/os-release}"; then
  rest=()
  for package in "${packages[@]}"; do
    case $package in qemu-system-x86 | qemu-utils) ;; *) rest+=("$package") ;; esac
  done
  packages=("${rest[@]}")
fi
if [ "${#packages[@]}" -gt 0 ]; then apt_install "${packages[@]}"; fi

# Check again: a package may not contain the expected file.
status=0
while read -r group seen package; do
  case " $* " in *" $group "*) ;; *) continue ;; esac
  present "$seen" || { say "${seen#*:} is missing even after installing $package" && status=$EX_HOST; }
done < <(needs)
exit "$status"
