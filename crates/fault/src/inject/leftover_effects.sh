# The last part of the script in leftovers.rs. It prints a line for each effect of a fault that it finds on the node.
# shellcheck shell=bash disable=SC2154
if nft list table inet ktcw_drill >/dev/null 2>&1; then echo rules; fi
if tc qdisc show dev eth0 root | grep -qE 'netem|htb 6b74:'; then echo netem; fi
dmsetup table
for dm in /sys/block/dm-*/dm; do echo "suspended $(<"$dm/name") $(<"$dm/suspended")"; done
if [ -e /run/containers/systemd/etcd.container ]; then
  if is_joining; then echo joining; else echo quota; fi
fi
if [ -e /etc/etcd/pki/server.pem ]; then echo "cert $(sha256sum </etc/etcd/pki/server.pem)"; fi
if [ -e /run/ktcw-drill/skew ]; then echo skew; elif [ -n "$timesync_stopped" ]; then echo timesync_stopped; fi
if [ -e /var/lib/ktcw-drill-filler ]; then echo filler; fi
if [ -e /run/ktcw-drill/crash ]; then echo crashed; fi
if [ -e /run/ktcw-drill/lose-volume ]; then echo lost_volume; fi
for file in /var/lib/ktcw/drill-settings/*; do echo "setting ${file##*/}"; done
# Output without this line has been cut short.
echo end
