# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Only the proxy and its libraries, because emulated workers unpack images slowly.
files="{ echo /usr/sbin/haproxy; chroot \"\$1\" ldd /usr/sbin/haproxy; } | grep -o '/[^ ]*' | cut -c 2-"
debian_layer haproxy --customize-hook="$files | chroot \"\$1\" tar --create --dereference --files-from=- >'$PWD/haproxy.tar'"
rm debian.tar
image example/haproxy:1 '{"Entrypoint": ["haproxy"]}' haproxy
