# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

install -D "$(built_program etcd)" etcd/etcd
layer etcd
image example/etcd:1 '{"Entrypoint": ["/etcd"]}' etcd
