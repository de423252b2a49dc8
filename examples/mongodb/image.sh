# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

conda_image mongodb 8.3.7 mongodb mongod
