# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

postgresql_layer
image example/postgresql:1 '{"User": "postgres"}' debian
