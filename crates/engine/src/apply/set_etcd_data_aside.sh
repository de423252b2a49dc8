# Stops etcd, and renames what is left of its data. Prints the new name, if there was any.
# shellcheck shell=bash
set -e
systemctl stop etcd.service
systemctl start var-lib-etcd.mount
if [ -e /var/lib/etcd/data ]; then
  aside=$(mktemp --directory "/var/lib/etcd/old-data-$(date -u +%Y%m%d-%H%M%S)-XXX")
  mv --no-target-directory /var/lib/etcd/data "$aside"
  sync /var/lib/etcd
  echo "$aside"
fi
