# shellcheck shell=bash
# Resumes the VMs that its arguments name as soon as standard input ends, or has been silent for 15 s.
guard() {
  local line paused domain
  trap '' HUP PIPE
  echo armed
  while read -r -t 15 line; do
    if [ "$line" = ask ]; then echo waiting || true; fi
  done
  # libvirt refuses to resume a VM while it saves its memory, and may itself be restarting.
  for _ in $(seq 600); do
    paused=$(virsh -q -c qemu:///system list --name --state-paused 2>/dev/null) || { sleep 1 && continue; }
    paused=$(grep -xF "$(printf '%s\n' "$@")" <<<"$paused") || break
    for domain in $paused; do virsh -q -c qemu:///system resume "$domain" >/dev/null 2>&1 || sleep 1; done
  done
  echo resumed
}
