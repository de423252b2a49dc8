# Starts a member without data, so that it joins the cluster that $MEMBERS lists. etcd ignores these arguments once it has data, so the
# unit's own definition applies again afterwards.
# shellcheck shell=bash
set -e
override=/run/containers/systemd/etcd.container
trap 'rm -f $override; systemctl daemon-reload' EXIT
mkdir -p "${override%/*}"
sed -E -e 's/--initial-cluster-state=[a-z]+/--initial-cluster-state=existing/' \
  -e "s|--initial-cluster=[^ ]*|--initial-cluster=$MEMBERS|" /etc/containers/systemd/etcd.container >$override
systemctl daemon-reload
systemctl start etcd.service
