# Undoes shorten_back_off.sh, and begins a restart of the kubelet.
# shellcheck shell=bash
! mountpoint -q /etc/kubernetes/kubelet.yaml || umount /etc/kubernetes/kubelet.yaml
rm -f /run/ktcw-drill/kubelet.yaml
systemctl restart --no-block kubelet.service
