# Waits for at most $seconds until the restarted $unit answers. The positional parameters are curl's arguments for its health endpoint.
# shellcheck shell=bash disable=SC2154 # file_rollout.rs sets the variables
for _ in $(seq "$seconds"); do
  # --insecure is harmless, because this only asks whether anything answers.
  if curl --silent --fail --insecure --max-time 5 --output /dev/null "$@"; then exit 0; fi
  if [ "$(systemctl show --property NRestarts --value "$unit")" -ge 3 ]; then
    journalctl --unit "$unit" --lines 100 --output cat --no-pager | grep -E 'err=|Error:|"error":' | tail -n 1 >&2
    exit 1
  fi
  sleep 1
done
echo "no answer after $seconds s" >&2
exit 1
