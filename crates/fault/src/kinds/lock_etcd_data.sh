# Takes an exclusive lock on etcd's data until the end of the script.
# shellcheck shell=bash

# A restore whose caller has gone would overwrite the data of this one.
podman rm --force --ignore --time 0 ktcw-drill-restore >&2
# The lock is on the directory, to leave no lock file. Child processes must not inherit it.
exec 9</var/lib/etcd
# The timeout keeps a script whose caller has gone from acting late.
if ! flock --timeout 20 9; then
  echo 'another restore is still using /var/lib/etcd' >&2
  exit 1
fi
