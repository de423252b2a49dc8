# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Only the server and its libraries, because emulated workers unpack images slowly.
files="{ echo /usr/bin/redis-server; chroot \"\$1\" ldd /usr/bin/redis-server; } | grep -o '/[^ ]*' | cut -c 2-"
debian_layer redis-server --customize-hook="$files | chroot \"\$1\" tar --create --dereference --files-from=- >'$PWD/redis.tar'"
rm debian.tar
image example/redis:1 '{"Entrypoint": ["redis-server"]}' redis
