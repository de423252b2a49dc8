# Runs $COMMAND on the database file of a member that has its data. The file is consistent only while etcd does not run.
# shellcheck shell=bash
set -e
systemctl start var-lib-etcd.mount
compgen -G '/var/lib/etcd/data/member/wal/*.wal' >/dev/null
if [ "$(systemctl is-active etcd.service)" != inactive ]; then
  trap 'systemctl start --no-block etcd.service' EXIT
  systemctl stop etcd.service
fi
$COMMAND /var/lib/etcd/data/member/snap/db
