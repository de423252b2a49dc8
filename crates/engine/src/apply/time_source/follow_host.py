"""Keeps a node's clock from drifting away from the host's, which the hardware clock of the VM follows.

ktcw-vm sets the time. This program removes only slow drift, so it accepts every jump of either clock.
"""

import time
from pathlib import Path

HARDWARE_CLOCK = Path("/sys/class/rtc/rtc0/since_epoch")
INTERVAL_S = 60
# No clock drifts this far in one interval.
TOLERANCE_S = 0.05


def offset_s() -> float:
    """Measures how far the system clock is ahead. The hardware clock shows only whole seconds, so this waits for its next one."""
    before = HARDWARE_CLOCK.read_text()
    while (now := HARDWARE_CLOCK.read_text()) == before:
        time.sleep(0.005)
    return time.time() - int(now)


def follow() -> None:
    wanted = previous = offset_s()
    while True:
        time.sleep(INTERVAL_S)
        offset = offset_s()
        if abs(offset - previous) > TOLERANCE_S:
            wanted = offset
        elif abs(offset - wanted) > TOLERANCE_S:
            time.clock_settime(time.CLOCK_REALTIME, time.time() - (offset - wanted))
            offset = wanted
        previous = offset


if __name__ == "__main__":
    while not HARDWARE_CLOCK.exists():
        time.sleep(INTERVAL_S)
    follow()
