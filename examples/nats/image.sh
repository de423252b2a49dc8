# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

use_image_go_settings
go -C "$sources" build -trimpath -buildvcs=false -ldflags '-s -w' -o "$PWD/nats/nats-server" github.com/nats-io/nats-server/v2
layer nats
image example/nats:1 '{"Entrypoint": ["/nats-server"]}' nats
