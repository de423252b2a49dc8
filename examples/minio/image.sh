# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

conda_image minio 2025.01.20.14.49.07 minio-server minio
