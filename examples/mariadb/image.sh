# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# Only the server, its libraries and a new data directory, because emulated workers unpack images and create databases slowly.
programs='/usr/sbin/mariadbd /usr/bin/busybox'
files="{ echo $programs /seed; chroot \"\$1\" ldd $programs; } | grep -o '/[^ :]*' | cut -c 2- | sort -u"
# shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
debian_layer mariadb-server-core,mariadb-client-core \
  --customize-hook='chroot "$1" mariadb-install-db --no-defaults --datadir=/seed --skip-test-db --cross-bootstrap --innodb-log-file-size=8M --innodb-undo-tablespaces=0 >/dev/null' \
  --customize-hook="$files | chroot \"\$1\" tar --create --dereference --files-from=- >'$PWD/mariadb.tar'"
rm debian.tar
image example/mariadb:1 '{"Entrypoint": ["mariadbd"]}' mariadb
