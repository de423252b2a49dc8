# Deletes the data of a former etcd member. On the first boot, systemd has not loaded the units yet and the etcd disk is not mounted.
# shellcheck shell=bash
set -e
systemctl daemon-reload
systemctl stop etcd.service
systemctl start var-lib-etcd.mount
rm -rf /var/lib/etcd/data
