# Mounts a changed copy over the kubelet's configuration, so that the file itself is never touched. It runs at each boot.
# shellcheck shell=sh
! mountpoint -q /etc/kubernetes/kubelet.yaml || exit 0
mkdir -p /run/ktcw-drill
python3 -c 'import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin) | {"crashLoopBackOff": {"maxContainerRestartPeriod": "1s"}}, sys.stdout)' \
  </etc/kubernetes/kubelet.yaml >/run/ktcw-drill/kubelet.yaml
mount --bind /run/ktcw-drill/kubelet.yaml /etc/kubernetes/kubelet.yaml
