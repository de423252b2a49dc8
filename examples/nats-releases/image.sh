# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Older releases, with losses that a search must find, and their twin.
use_image_go_settings
for version in 2.10.22 2.10.23 2.12.1; do
  GOBIN=$PWD/$version go install -trimpath -ldflags '-s -w' "github.com/nats-io/nats-server/v2@v$version"
  layer "$version"
  image "example/nats:$version" '{"Entrypoint": ["/nats-server"]}' "$version"
done
