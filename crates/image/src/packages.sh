#!/bin/sh
# Downloads the packages in the arguments, and their dependencies that the dpkg database STATUS lacks, into the tar archive OUT.
# apt works in the empty directory WORK, and neither reads nor changes the host's configuration. Needs MIRROR, SUITE and KEYRING.
set -eu
WORK=$(realpath "$WORK")
archives=$WORK/var/cache/apt/archives
mkdir -p "$WORK/etc/apt/apt.conf.d" "$WORK/etc/apt/preferences.d" "$WORK/var/lib/apt/lists/partial" "$archives/partial"
cp "$STATUS" "$WORK/status"
for release in "$SUITE" "$SUITE-updates"; do echo "deb [signed-by=$KEYRING] $MIRROR $release main"; done >"$WORK/etc/apt/sources.list"
export APT_CONFIG="$WORK/apt.conf" LC_ALL=C.UTF-8
cat >"$APT_CONFIG" <<CONFIG
Dir "$WORK";
Dir::State::status "$WORK/status";
APT { Architecture "amd64"; Architectures "amd64"; Install-Recommends "false"; Sandbox::User "root"; };
Acquire { Languages "none"; Retries "3"; };
CONFIG
apt-get -qq --error-on=any update
apt-get -qq --download-only --no-remove --no-upgrade -o APT::Cmd::Pattern-Only=true install -- "$@"
tar --create --file "$OUT" --directory "$archives" --exclude=lock --exclude=partial .
