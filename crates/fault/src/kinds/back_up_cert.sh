# Saves etcd's server certificate and its key, unless an earlier fault has already done so.
# shellcheck shell=bash
set -e
umask 077
if [ ! -e /run/ktcw-drill/pki/cert.pem ]; then
  mkdir -p /run/ktcw-drill/pki
  cp /etc/etcd/pki/server-key.pem /run/ktcw-drill/pki/key.pem
  cp /etc/etcd/pki/server.pem /run/ktcw-drill/pki/cert.pem
fi
