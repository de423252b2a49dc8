# Sets the volume disk's guaranteed share of the dirty pages, and its commit interval. The caller sets $min_percent and $commit_s.
# shellcheck shell=sh disable=SC2154
if device=$(mountpoint -q --fs-devno /var/lib/volumes); then
  echo "$min_percent" >"/sys/class/bdi/$device/min_ratio"
  mount -o "remount,commit=$commit_s" /var/lib/volumes
fi
