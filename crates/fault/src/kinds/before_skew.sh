# Prepares a change of the clock: writes the script that undoes it, and then stops the time service. The caller sets $dilation.
# shellcheck shell=bash disable=SC2154,SC2174
mkdir -p -m 0700 /run/ktcw-drill
# An existing undo script stays, because it restores the time from before the first change.
if [ ! -e /run/ktcw-drill/skew ]; then
  # The undo script counts from the boot time clock, which never jumps. So it is safe to run it twice, or without a change.
  uptime="$dilation * t.clock_gettime(t.CLOCK_BOOTTIME)"
  offset=$(python3 -S -c "import time as t; print(\"%.6f\" % (t.clock_gettime(t.CLOCK_REALTIME) - $uptime))")
  echo "python3 -S -c 'import time as t; t.clock_settime(t.CLOCK_REALTIME, $uptime + ($offset))'" >/run/ktcw-drill/skew.new
  mv /run/ktcw-drill/skew.new /run/ktcw-drill/skew
fi
systemctl stop systemd-timesyncd.service
