# Waits until its standard input closes, kills what still runs in the network namespace $0, and runs the command "$@" that deletes the
# fork. Repeats that command for two minutes while it reports a busy cluster (exit code 75).
# shellcheck shell=sh
read -r _
ip netns pids "$0" | xargs --no-run-if-empty kill
for _ in $(seq 120); do
  "$@"
  code=$?
  [ $code = 75 ] || break
  sleep 1
done
exit "$code"
