# The recipe of the conformance suite's images, and of the programs e2e.test, ginkgo and runner, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

use_image_go_settings
version=$(go -C "$sources" list -m -f '{{.Version}}' k8s.io/kubernetes)
flags=(-trimpath -buildvcs=false -ldflags "-s -w -X k8s.io/component-base/version.gitVersion=$version")
go -C "$sources" test "${flags[@]}" -c -vet=off -o "$fresh/e2e.test" k8s.io/kubernetes/test/e2e
go -C "$sources" build "${flags[@]}" -o "$fresh/runner" .
go -C "$sources" build "${flags[@]}" -o "$fresh/ginkgo" github.com/onsi/ginkgo/v2/ginkgo
for program in k8s.io/kubernetes/test/images/agnhost k8s.io/sample-apiserver; do
  go -C "$sources" build "${flags[@]}" -o "$PWD/${program##*/}/" "$program"
done

upstream=$(go -C "$sources" list -m -f '{{.Dir}}' k8s.io/kubernetes)/test/images
# Tests use features of sh that Debian's dash lacks.
# shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
debian_layer bind9-dnsutils,curl,iproute2,netcat-openbsd,nginx \
  --customize-hook='ln -sf bash "$1/usr/bin/sh"' --customize-hook="chroot \"\$1\" busybox --list >'$PWD/applets'"
mkdir -p agnhost/uploads busybox/usr/{,local/}bin
ln -s agnhost agnhost/agnhost-2
cp "$upstream"/agnhost/porter/localhost.{crt,key} agnhost
grep -vx busybox applets | while read -r applet; do ln -s busybox "busybox/usr/bin/$applet"; done
# Tests that call /bin/sh expect busybox's error messages. Tests that call sh look for environment variables with names like data-1,
# which Debian's busybox drops.
ln -s /usr/bin/bash busybox/usr/local/bin/sh
for name in kitten nautilus; do cp -r --no-preserve=mode "$upstream/$name/html" "$name"; done
# The test of image volumes recognizes the mounted image by the name of upstream's base system in this file.
mkdir kitten/etc
echo 'NAME="Debian, standing in for Alpine Linux"' >kitten/etc/os-release
install -D "$(built_program etcd)" etcd/usr/local/bin/etcd
install -D "$(built_program pause)" pause/pause
go -C "$sources" build -trimpath -o "$PWD/nonewprivs/usr/local/bin/nnp" k8s.io/kubernetes/test/images/nonewprivs
chmod u+s nonewprivs/usr/local/bin/nnp
for name in */; do layer "${name%/}"; done

# The list also has images that no conformance test uses.
for name in $("$fresh/e2e.test" --list-images | sort); do
  case $name in
    */e2e-test-images/agnhost:*) image "$name" '{"Entrypoint": ["/agnhost"], "Cmd": ["pause"]}' debian agnhost ;;
    */busybox:*) image "$name" '{"Cmd": ["sh"]}' debian busybox ;;
    */etcd:*) image "$name" '{"Cmd": ["etcd"]}' etcd ;;
    */glibc-dns-testing:*) image "$name" '{"Cmd": ["sh"]}' debian ;;
    */kitten:*) image "$name" '{"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]}' debian agnhost kitten ;;
    */nautilus:*) image "$name" '{"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]}' debian agnhost nautilus ;;
    */nginx:*) image "$name" '{"Cmd": ["nginx", "-g", "daemon off;"]}' debian ;;
    */nonewprivs:*) image "$name" '{"Cmd": ["nnp"]}' debian nonewprivs ;;
    */pause:*) image "$name" '{"Entrypoint": ["/pause"]}' pause ;;
    */sample-apiserver:*) image "$name" '{"Entrypoint": ["/sample-apiserver"]}' sample-apiserver ;;
  esac
done
