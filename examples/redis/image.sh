# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Only the server, a shell and their libraries, because emulated workers unpack images slowly.
programs='/usr/bin/redis-server /usr/bin/busybox'
files="{ echo $programs; chroot \"\$1\" ldd $programs; } | grep -o '/[^ :]*' | cut -c 2- | sort -u"
debian_layer redis-server --customize-hook="$files | chroot \"\$1\" tar --create --dereference --files-from=- >'$PWD/redis.tar'"
rm debian.tar

install -D "$sources/start.sh" start/usr/bin/start-redis
ln -s busybox start/usr/bin/sh
# The server becomes this tool when it is called by this name.
ln -s redis-server start/usr/bin/redis-check-aof
layer start
image example/redis:1 '{"Entrypoint": ["start-redis"]}' redis start
