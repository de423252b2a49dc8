# Prepares the start of etcd: mounts its disk, refuses a member without data, and ends an override that has made it join.
# shellcheck shell=bash
if ! mountpoint -q /var/lib/etcd; then systemctl start var-lib-etcd.mount; fi
if ! { [ -e /var/lib/etcd/data/member ] && [ ! -e /var/lib/etcd/ktcw-wiped ]; }; then
  echo 'etcd has no data here, and would start as a new, empty member' >&2
  exit 1
fi
if is_joining; then
  rm -f /run/containers/systemd/etcd.container
  systemctl daemon-reload
fi
