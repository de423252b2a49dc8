# Installs the Debian packages in the tar archive on standard input. An interrupted run may have left some unconfigured.
# shellcheck shell=bash
set -e
export DEBIAN_FRONTEND=noninteractive
cd "$(mktemp --directory --tmpdir=/var/tmp)"
trap 'rm -r "$PWD"' EXIT
tar --extract
dpkg --configure --pending || true
find . -name '*.deb' -exec apt-get -qq --no-remove -o APT::Sandbox::User=root -o Dpkg::Options::=--force-confold install {} +
