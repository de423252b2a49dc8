# Prints whether the etcd member has its data: `present`, `missing`, or `unknown` if its disk is not mounted or its unit names
# another directory. A member without data leaves an empty database at each start, but no log file.
# Then prints what etcd has logged in the last $RECENT seconds. It restarts for ever, and anything older may have been repaired.
# shellcheck shell=bash
if ! mountpoint --quiet /var/lib/etcd || ! systemctl show -P ExecStart etcd.service | grep -qe '--data-dir[= ]/var/lib/etcd/data '; then
  echo unknown
  exit
elif compgen -G '/var/lib/etcd/data/member/wal/*.wal' >/dev/null; then
  echo present
else
  echo missing
fi
journalctl --unit etcd.service --boot --since "-${RECENT}s" --output cat --quiet | tac | sed '/ready to serve client/Q' | cut -c 1-400
