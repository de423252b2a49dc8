# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Python serves only rabbitmqadmin, and emulated workers unpack images slowly.
# shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
debian_layer rabbitmq-server --customize-hook='rm -rf "$1"/usr/bin/python* "$1"/usr/lib/python* "$1"/usr/lib/*/gconv'
image example/rabbitmq:1 '{"Entrypoint": ["/usr/lib/rabbitmq/bin/rabbitmq-server"]}' debian
