#!/usr/bin/env bash
# Usage: setup/install.sh [build] [run] [image] [test] [e2e] [browser] [ci] [dist]   (default: build run)
# Installs what is missing of requirements.txt on Debian and Ubuntu. On other distributions, lists it and exits with code 69.
# `image` is for a build of the VM image. `run` includes it until there is an image of any version.
# `browser` is for tests of the HTML report. `ci` is for tests that only run in CI: they need an SSH server.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# Tests imitate other hosts with these variables.
system=${KTCW_SYSTEM_ROOT:-}
os_release=${KTCW_OS_RELEASE:-/etc/os-release}

os_value() { sed -n "s/^$1=//p" "$os_release" 2>/dev/null | tr -d "\"'"; }

# This distribution's column in requirements.txt, from 0, and its install command. crates/image/src/distro.rs has the same names.
column='' installer=''
for id in $(os_value ID) $(os_value ID_LIKE); do
  case $id in
    debian | ubuntu) column=0 installer="apt-get install" ;;
    fedora) column=1 installer="dnf install" ;;
    rhel | centos | rocky | almalinux | ol | amzn) column=2 installer="dnf install" ;;
    arch | archlinux) column=3 installer="pacman -S" ;;
    suse | sles | opensuse*) column=4 installer="zypper install" ;;
    *) continue ;;
  esac
  break
done

present() {
  local what=${1#*:} name
  case $1 in
    cmd:* | file:*)
      for name in ${what//,/ }; do
        case $name in
          /*) if [ -e "$system$name" ]; then return 0; fi ;;
          *) if command -v "$name" >/dev/null; then return 0; fi ;;
        esac
      done
      return 1
      ;;
    pc:*) command -v pkg-config >/dev/null && pkg-config --exists "$what" ;;
    # An unknown distribution may keep these anywhere.
    include:*) [ -z "$column" ] || exists "$what" /usr/include /usr/local/include /usr/include/x86_64-linux-gnu ;;
    lib:*) [ -z "$column" ] || exists "$what" /usr/lib /usr/lib64 /usr/lib/x86_64-linux-gnu ;;
    # Only the system's Python finds packaged modules, and it may not be the first on the PATH.
    python:*) /usr/bin/python3 -c "import $what" 2>/dev/null || python3 -c "import $what" 2>/dev/null ;;
    *) die 2 "unknown test: $1" ;;
  esac
}

# exists FILE DIRECTORY…
exists() {
  local directory
  for directory in "${@:2}"; do
    if [ -e "$system$directory/$1" ]; then return 0; fi
  done
  return 1
}

wants() { [[ " ${groups[*]} " == *" $1 "* ]]; }

# Fills three lists: the names of what is missing, its packages, and the names for which this distribution has no known package.
find_missing() {
  local of name rest group package
  local -a fields
  missing=() packages=() unpackaged=()
  while read -r of name rest; do
    read -ra fields <<<"$rest"
    # Distributions often have too old a Go, so `toolchains` checks it.
    [ "$name" != go ] || continue
    for group in ${of//,/ }; do
      if ! wants "$group" || present "${fields[5]}"; then continue; fi
      missing+=("$name")
      package=${column:+${fields[column]}}
      if [ "${package:--}" = - ]; then
        unpackaged+=("$name")
      elif [[ " ${packages[*]} " != *" $package "* ]]; then
        packages+=("$package")
      fi
      break
    done
  done < <(grep -v '^#' "$root/setup/requirements.txt")
}

# Checks Rust and Go. Distributions have too old versions, so the user must install them.
toolchains() {
  local want have bad=0
  want=$(sed -n 's/^rust-version *= *"\(.*\)"/\1/p' "$root/Cargo.toml")
  have=$(cd "$root" && cargo --version 2>/dev/null | cut -d' ' -f2) || have=
  if ! wants build; then
    :
  elif [ -z "$have" ]; then
    say "cargo is missing: install Rust $want or newer with rustup (https://rustup.rs), then open a new shell"
    bad=1
  elif ! version_at_least "$have" "$want"; then
    say "cargo $have is too old (need $want or newer); run: rustup update stable"
    bad=1
  fi
  want=$(sed -n 's/^go \([0-9.]*\)$/\1/p' "$root"/images/*/go.mod | sort -V | tail -n 1)
  have=$(cd / && GOTOOLCHAIN=local go env GOVERSION 2>/dev/null | sed 's/^devel //; s/^go//; s/[ +-].*//') || have=
  if ! wants image && ! wants test; then
    :
  elif [ -z "$have" ]; then
    say "go is missing: install Go $want or newer (https://go.dev/doc/install); Kubernetes and etcd are built from source"
    wants test || say "or import a colleague's VM image, which needs no Go: make up IMAGE=FILE"
    bad=1
  elif ! version_at_least "$have" "$want" && ! go_switches "$want"; then
    say "go $have is too old (need $want or newer): https://go.dev/doc/install"
    bad=1
  fi
  [ "$bad" -eq 0 ] || die "$EX_HOST" "no packages were installed"
}

# Whether go can download the required version itself. Before 1.21, it ignores the request, and reports its own version.
go_switches() { [ "$(cd / && GOTOOLCHAIN="go$1" go env GOVERSION 2>/dev/null)" = "go$1" ]; }

# Without KVM, Linux 6.12 crashes on older versions of QEMU (double fault after cmpxchg16b). A test checks that the program has the same
# limit (crates/image/src/accel/qemu.rs).
safe_qemu=8.2

# KTCW_KEEP_QEMU=1 keeps an older QEMU. It works with KVM; without KVM, ktcw-vm refuses it.
qemu_is_unsafe() {
  [ "${KTCW_KEEP_QEMU:-}" != 1 ] && [ -n "${1:-}" ] && ! version_at_least "$1" "$safe_qemu"
}

qemu_here() {
  { qemu-system-x86_64 --version || "$system/usr/libexec/qemu-kvm" --version || true; } 2>/dev/null |
    sed -n 's/^QEMU emulator version \([0-9][0-9.]*\).*/\1/p'
}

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
  if [ "$(os_value ID)" = debian ] || [ -n "${MIRROR:-}" ] || has_image; then return; fi
  # shellcheck disable=SC2016  # apt's own placeholders
  if grep -qE ' Debian$|/debian/? ' <(apt-get indextargets --format '$(REPO_URI) $(ORIGIN)' 'Created-By: Packages'); then return; fi
  say "the VM image is built from Debian packages, but apt has no Debian mirror configured"
  die "$EX_HOST" "choose one from www.debian.org/mirror/list and run: make up MIRROR=http://ARCHIVE/debian"
}

# The import comes after the build of ktcw-vm, so a mistyped name would cost minutes. Once there is an image, its file may be gone.
check_image_file() {
  case $KTCW_IMAGE_SOURCE in http://* | https://*) return ;; esac
  [ -e "$KTCW_IMAGE_SOURCE" ] || has_image || die 2 "IMAGE: $(realpath -m -- "$KTCW_IMAGE_SOURCE") does not exist"
}

# Tells the user what to install, on a distribution where this script cannot.
explain() {
  local name
  name=$(os_value PRETTY_NAME)
  [ "${#missing[@]}" -eq 0 ] || say "${name:-this host} lacks: ${missing[*]}"
  [ "${#packages[@]}" -eq 0 ] || say "to install them: sudo $installer ${packages[*]}"
  if [ "$column" = 2 ] && [[ " ${packages[*]} " == *-devel\ * ]]; then say "the -devel packages are in the repository CRB (CodeReady Builder)"; fi
  [ "${#unpackaged[@]}" -eq 0 ] || say "no package is known here for: ${unpackaged[*]}; setup/requirements.txt has Debian's"
  if [[ " ${unpackaged[*]} " == *" mmdebstrap "* ]]; then
    say "to do without the tools for the VM image, export it on Debian, and run make up IMAGE=FILE: see docs/installing.md"
  fi
  if [[ " ${unpackaged[*]} " == *" chromium "* ]]; then say "to skip the tests that need a browser: make e2e KTCW_NO_BROWSER=1"; fi
  [ "$upgrade" = no ] || say "install QEMU $safe_qemu or newer; older versions crash VMs without KVM"
}

[ $# -gt 0 ] || set -- build run
for group; do
  case $group in build | run | image | test | e2e | browser | ci | dist) ;; *) die 2 "unknown group '$group'; use build, run, image, test, e2e, browser, ci or dist" ;; esac
done
groups=("$@") upgrade=no can_install=no
if imports_image; then check_image_file; fi
if [ "$column" = 0 ] && command -v apt-get >/dev/null; then can_install=yes; fi
# Where this script installs, it installs all that VMs may need. Elsewhere it demands only what this host cannot do without, as `doctor` does.
if wants run && { [ "$can_install" = yes ] || [ ! -e "$system/dev/kvm" ]; }; then
  groups+=(emulation)
  if qemu_is_unsafe "$(qemu_here)"; then upgrade=yes; fi
fi
if wants run && [ "$can_install" = yes ]; then
  groups+=(extra)
  # The tests build container images with the tools for the VM image, and a release needs all add-ons.
  if wants test || wants dist; then groups+=(image rootless); fi
fi
if wants run && ! has_image && ! imports_image; then groups+=(image); fi
if wants image && { [ "$can_install" = yes ] || [ "$EUID" -ne 0 ]; }; then groups+=(rootless); fi

find_missing
if [ "$can_install" = no ] && { [ "${#missing[@]}" -gt 0 ] || [ "$upgrade" = yes ]; }; then
  explain
  toolchains
  exit "$EX_HOST"
fi
toolchains
if wants image; then check_mirror; fi
[ "${#missing[@]}" -gt 0 ] || [ "$upgrade" = yes ] || exit 0

if [ "$EUID" -ne 0 ]; then
  command -v sudo >/dev/null || die "$EX_HOST" "missing packages: ${packages[*]}; run this as root, because sudo is not installed"
  say "installing packages as root; sudo may ask for your password"
fi
apt_get update || say "apt-get update failed; using the existing package lists"
if ! browser_available; then
  groups=("${groups[@]/browser/}")
  find_missing
fi
if [ "$upgrade" = no ] && qemu_is_unsafe "$(qemu_candidate)"; then
  # QEMU must be installed anyway, so install the newer version now.
  case " ${packages[*]} " in *" qemu-"*) upgrade=yes ;; esac
fi
if [ "$upgrade" = yes ] && qemu_from_backports "$(os_value VERSION_CODENAME)"; then
  rest=()
  for package in "${packages[@]}"; do
    case $package in qemu-system-x86 | qemu-utils) ;; *) rest+=("$package") ;; esac
  done
  packages=("${rest[@]}")
fi
if [ "${#packages[@]}" -gt 0 ]; then apt_install "${packages[@]}"; fi

# Check again: a package may not contain the expected file.
find_missing
[ "${#missing[@]}" -eq 0 ] || die "$EX_HOST" "still missing after installing ${packages[*]}: ${missing[*]}"
