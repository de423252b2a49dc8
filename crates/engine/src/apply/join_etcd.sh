# Starts a member without data, so that it joins the cluster that $MEMBERS lists. etcd ignores these arguments once it has data, so the
# unit's own definition applies again afterwards.
# shellcheck shell=bash
set -e
override=/run/containers/systemd/etcd.container
unit=/etc/containers/systemd/etcd.container
# The user may have an override of their own.
if [ -e $override ]; then unit=$override.kept && mv $override $unit; fi
trap 'rm -f $override; [ ! -e $override.kept ] || mv $override.kept $override; systemctl daemon-reload' EXIT
mkdir -p "${override%/*}"
sed -E -e 's/--initial-cluster-state=[a-z]+/--initial-cluster-state=existing/' \
  -e "s|--initial-cluster=[^ ]*|--initial-cluster=$MEMBERS|" $unit >$override
systemctl daemon-reload
systemctl start etcd.service
