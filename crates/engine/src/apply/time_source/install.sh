#!/bin/sh
# Replaces the NTP client with the program in $FOLLOW_HOST. The unit keeps its name, by which faults, labs and checks know it.
set -eu
unit=/etc/systemd/system/systemd-timesyncd.service
[ ! -e "$unit" ] || exit 0
printf '%s' "$FOLLOW_HOST" >/usr/local/sbin/ktcw-follow-host
cat >"$unit.new" <<UNIT
[Unit]
Description=Time synchronization with the host, instead of NTP
DefaultDependencies=no
After=local-fs.target

[Service]
ExecStart=/usr/bin/python3 -S /usr/local/sbin/ktcw-follow-host
Restart=on-failure
UNIT
sync /usr/local/sbin/ktcw-follow-host "$unit.new"
mv "$unit.new" "$unit"
systemctl daemon-reload
systemctl try-restart systemd-timesyncd.service
