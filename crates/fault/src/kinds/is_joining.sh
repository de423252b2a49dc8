# shellcheck shell=bash

# Succeeds if the override of the etcd unit makes the member join a cluster, and fails if it only changes the quota. Members that
# "node add" has created have the flag in their normal definition too. For them, an override to join is an unchanged copy.
is_joining() {
  grep -qs -e --initial-cluster-state=existing /run/containers/systemd/etcd.container && {
    ! grep -qs -e --initial-cluster-state=existing /etc/containers/systemd/etcd.container ||
      [ "$(cat /run/containers/systemd/etcd.container)" = "$(cat /etc/containers/systemd/etcd.container)" ]
  }
}
