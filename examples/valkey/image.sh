# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Debian has neither of these versions.
conda_image valkey 9.1.0 valkey-server valkey-server
conda_image redis 8.8.0 redis-server redis-server
