# Cleans up after the clock has been corrected: removes the undo script, and starts the time service if a fault has stopped it.
# shellcheck shell=bash
rm -f /run/ktcw-drill/skew /run/ktcw-drill/skew.new
if time_stopped "$(systemctl show -P ActiveState systemd-timesyncd.service)" \
  "$(systemctl show -P ActiveEnterTimestampMonotonic systemd-timesyncd.service)"; then
  systemctl start --no-block systemd-timesyncd.service
fi
