# shellcheck shell=bash

# Lists the processes of a unit as "PID STATE NAME", without podman's own helpers.
processes() {
  find "/sys/fs/cgroup/system.slice/$1.service" -name cgroup.procs -exec cat {} + 2>/dev/null | while read -r pid; do
    sed -nE 's/^([0-9]+) \((.*)\) (.) .*/\1 \3 \2/p' "/proc/$pid/stat" 2>/dev/null
  done | grep -vE ' (conmon|catatonit|crun|podman)$' || true
}
