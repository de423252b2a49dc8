# Deletes the data of a stopped etcd member. The marker comes first, so that data from a later boot never counts as valid.
# shellcheck shell=bash
if systemctl is-active --quiet etcd.service; then
  echo 'etcd is running' >&2
  exit 1
fi
touch /var/lib/etcd/ktcw-wiped
rm -rf /var/lib/etcd/data
