# A part of the script in leftovers.rs. It reads $shown, the output of one "systemctl show" for several units, and prints
# "unit NAME STATE JOB -" for each. For the time service, it only sets $timesync_stopped.
# shellcheck shell=bash disable=SC2034,SC2154
report_unit() {
  case $unit in
    '') ;;
    systemd-timesyncd) if time_stopped "$state" "$entered"; then timesync_stopped=1; fi ;;
    *) echo "unit $unit $state $job -" ;;
  esac
  unit='' state='' job='' entered=''
}
timesync_stopped='' unit=''
while IFS='=' read -r key value; do
  case $key in
    Id) unit=${value%.service} ;;
    ActiveState) state=$value ;;
    Job) job=$value ;;
    ActiveEnterTimestampMonotonic) entered=$value ;;
    '') report_unit ;;
  esac
done <<<"$shown"
report_unit

# Prints one letter for the state of each process of a unit. T means that a signal has stopped it.
states() { processes "$1" | while read -r _ state _; do printf %s "$state"; done; }
