#!/usr/bin/env bash
# Usage: setup/pin.sh DIRECTORY VERSION
# Pins another release in a Go module below images/, for example: setup/pin.sh images/hyperkube v1.37.3
# With a new minor version of Kubernetes or etcd, the previous pins move to DIRECTORY/older/MINOR, and users can still choose them.
# Without VERSION, prints the upstream module and its pinned version.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

directory=$(realpath -- "${1:?usage: setup/pin.sh DIRECTORY VERSION}") new=${2:-}
program=${directory%/older/*}
case ${program##*/} in
  hyperkube) module=k8s.io/kubernetes ;;
  etcd) module=go.etcd.io/etcd/server/v3 ;;
  runtime) module=github.com/containerd/containerd/v2 ;;
  coredns) module=github.com/coredns/coredns ;;
  *) die 2 "$1 is not one of images/hyperkube, images/etcd, images/runtime and images/coredns" ;;
esac
old=$(sed -n "s|^\(require\)\?\s*$module \(v\S*\).*|\2|p" "$directory/go.mod")
if [ -z "$new" ]; then
  echo "$module $old"
  exit
fi

# Work on a copy, so that a failure changes nothing.
work=$(mktemp -d)
trap 'rm -rf -- "$work"' EXIT
find "$program" -maxdepth 1 -name '*.go' -exec cp -t "$work" {} +
cp "$directory"/go.{mod,sum} "$work"
case $module in
  # Kubernetes v1.N.P publishes its parts as v0.N.P.
  k8s.io/*) sed -i -E "/k8s\.io\//s/ v([01])\.${old#v1.}\b/ v\1.${new#v1.}/" "$work/go.mod" ;;
  go.etcd.io/*) sed -i "/go\.etcd\.io\/etcd\//s/ $old\b/ $new/" "$work/go.mod" ;;
  *) go -C "$work" get "$module@$new" ;;
esac
go -C "$work" mod tidy

minor=${old%.*}
if [ "$minor" != "${new%.*}" ] && [[ $directory =~ /(hyperkube|etcd)$ ]]; then
  install -D -m 644 -t "$directory/older/${minor#v}" "$directory"/go.{mod,sum}
fi
cp "$work"/go.{mod,sum} "$directory"
say "$1: $old -> $new"
