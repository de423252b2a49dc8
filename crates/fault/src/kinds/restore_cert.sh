# Restores etcd's server certificate from its backup. The caller defines keep_edits, which saves a copy of a certificate that the user
# has installed meanwhile.
# shellcheck shell=bash
if [ -e /run/ktcw-drill/pki/cert.pem ]; then
  sha256sum /run/ktcw-drill/pki/{key,cert}.pem |
    sed 's| /.*key.pem| /etc/etcd/pki/server-key.pem|; s| /.*cert.pem| /etc/etcd/pki/server.pem|' | keep_edits
  cp /run/ktcw-drill/pki/key.pem /etc/etcd/pki/server-key.pem
  cp /run/ktcw-drill/pki/cert.pem /etc/etcd/pki/server.pem
  rm -rf /run/ktcw-drill/pki
fi
