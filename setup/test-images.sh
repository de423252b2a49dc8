#!/usr/bin/env bash
# Usage: setup/test-images.sh conformance|prometheus|shop|redis|valkey|mongodb|nats|nats-releases|etcd|postgresql|cloudnative-pg
# Builds container images for tests from Debian packages, pinned Go modules and conda-forge, and prints the cache directory that has them:
#
#   conformance   images.tar with the images of the conformance suite, and the programs e2e.test, ginkgo and runner
#   prometheus    images.tar with Debian's Prometheus, under the name that docs/prometheus.md uses
#   shop          images.tar with the application in tests/shop
#   the others    images.tar with that application in examples/, where it is also linked as image.tar; for cloudnative-pg also operator.yaml,
#                 and for mongodb the Python packages of its client
#
# Needs the VM image (`make images`). MIRROR selects the Debian mirror if apt has none.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

# debian_layer PACKAGES [OPTIONS of mmdebstrap]: writes debian.tar. Busybox provides the commands that no package has.
debian_layer() {
  # shellcheck disable=SC2016  # apt's own placeholders
  local mirror=${MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' | sed -n 1p)}
  [ -n "$mirror" ] || die "$EX_HOST" "apt has no Debian mirror; set MIRROR to one from www.debian.org/mirror/list"
  # shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
  as_root mmdebstrap --quiet --variant=essential --format=tar --skip=output/dev --include="busybox,$1" \
    --keyring=/usr/share/keyrings/debian-archive-keyring.gpg --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/'{doc,man,info,locale,i18n}'/*' \
    --customize-hook='chroot "$1" busybox --install -s /usr/bin' "${@:2}" trixie - "deb $mirror trixie main" >debian.tar </dev/null
}

# layer NAME: packs the directory NAME into NAME.tar.
layer() { tar --create --file "$1.tar" --directory "$1" --owner=0 --group=0 --mode=u+w,a+rX --mtime=@0 --sort=name .; }

# image NAME CONFIG LAYER…: adds an image to manifest.jsonl. CONFIG is the JSON of its entry point and command.
image() {
  local name=$1 config=$2 file=${1//[\/:]/_}.json
  shift 2
  # The label gives each name an image ID of its own: some tests wait until the ID of a container's image changes.
  sha256sum "${@/%/.tar}" | jq --null-input --raw-input --arg name "$name" --argjson config "$config" '{
    architecture: "amd64", os: "linux", rootfs: {type: "layers", diff_ids: [inputs | "sha256:" + .[:64]]},
    config: ($config + {Labels: {name: $name}, Env: ["PATH=/usr/local/bin:/usr/bin:/usr/sbin"]})}' >"$file"
  jq --null-input --arg name "$name" --arg file "$file" \
    '{Config: $file, RepoTags: [$name], Layers: $ARGS.positional}' --args "${@/%/.tar}" >>manifest.jsonl
}

build_suite() {
  local version program
  use_image_go_settings
  version=$(go -C "$sources" list -m -f '{{.Version}}' k8s.io/kubernetes)
  local -a flags=(-trimpath -buildvcs=false -ldflags "-s -w -X k8s.io/component-base/version.gitVersion=$version")
  go -C "$sources" test "${flags[@]}" -c -vet=off -o "$fresh/e2e.test" k8s.io/kubernetes/test/e2e
  go -C "$sources" build "${flags[@]}" -o "$fresh/runner" .
  go -C "$sources" build "${flags[@]}" -o "$fresh/ginkgo" github.com/onsi/ginkgo/v2/ginkgo
  for program in k8s.io/kubernetes/test/images/agnhost k8s.io/sample-apiserver; do
    go -C "$sources" build "${flags[@]}" -o "$PWD/${program##*/}/" "$program"
  done
}

conformance() {
  local upstream name applet
  build_suite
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
}

prometheus() {
  debian_layer prometheus
  image prom/prometheus:v2.53.3 '{"Entrypoint": ["prometheus"], "User": "nobody"}' debian
}

postgresql_layer() {
  # LLVM and Z3 serve only PostgreSQL's JIT compiler, and would double the size.
  # shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
  debian_layer postgresql-17 --dpkgopt='path-exclude=/usr/lib/*/lib'{LLVM,z3}'*' \
    --customize-hook='rm -rf "$1"/var/lib/postgresql/* "$1"/usr/lib/postgresql/17/lib/bitcode' \
    --customize-hook='chroot "$1" sh -c "ln -s /usr/lib/postgresql/17/bin/* /usr/local/bin"'
}

shop() {
  postgresql_layer
  install -D "$sources/database.sh" shop/usr/local/bin/database
  install -D "$sources/orders.sh" shop/www/cgi-bin/orders
  layer shop
  image shop:1 '{"Cmd": ["httpd", "-f", "-p", "8080", "-h", "/www"], "User": "postgres"}' debian shop
}

postgresql() {
  postgresql_layer
  image example/postgresql:1 '{"User": "postgres"}' debian
}

# The operator, its release manifest, and PostgreSQL with a tag from which the operator can read the version.
cloudnative-pg() {
  local module=github.com/cloudnative-pg/cloudnative-pg version
  use_image_go_settings
  version=$(go -C "$sources" list -m -f '{{.Version}}' "$module")
  version=${version#v}
  go -C "$sources" build -trimpath -buildvcs=false -ldflags "-s -w -X $module/pkg/versions.buildVersion=$version" \
    -o "$PWD/operator/operator/manager_amd64" "$module/cmd/manager"
  ln -s operator/manager_amd64 operator/manager
  layer operator
  install -m 644 "$(go -C "$sources" list -m -f '{{.Dir}}' "$module")/releases/cnpg-$version.yaml" "$fresh/operator.yaml"
  image "$(sed -n 's/^ *image: \(.*cloudnative-pg:.*\)/\1/p' "$fresh/operator.yaml")" '{"Entrypoint": ["/manager"], "User": "65532:65532"}' operator
  postgresql_layer
  image example/postgresql:17 '{"User": "postgres"}' debian
}

# Only the server and its libraries, because emulated workers unpack images slowly.
redis() {
  local files="{ echo /usr/bin/redis-server; chroot \"\$1\" ldd /usr/bin/redis-server; } | grep -o '/[^ ]*' | cut -c 2-"
  debian_layer redis-server --customize-hook="$files | chroot \"\$1\" tar --create --dereference --files-from=- >'$PWD/redis.tar'"
  rm debian.tar
  image example/redis:1 '{"Entrypoint": ["redis-server"]}' redis
}

# conda_image NAME VERSION PACKAGE PROGRAM: an image with one program from conda-forge, and its libraries.
conda_image() {
  local name=$1 version=$2 package=$3 program=$4 library
  command -v micromamba >/dev/null || die "$EX_HOST" "this example needs micromamba, which installs $package from conda-forge"
  micromamba create --yes --quiet --root-prefix "$PWD/conda" --prefix "$PWD/conda/$name" --override-channels --channel conda-forge \
    "$package=$version"
  install -D --strip "conda/$name/bin/$program" "$name/$program"
  for library in $(ldd "conda/$name/bin/$program" | grep -o '/[^ ]*'); do
    case $library in */ld-linux*) install -D "$library" "$name$library" ;; *) install -D -t "$name/usr/lib" "$library" ;; esac
  done
  layer "$name"
  image "example/$name:$version" "{\"Entrypoint\": [\"/$program\"]}" "$name"
}

# Debian has neither of these versions.
valkey() {
  conda_image valkey 9.1.0 valkey-server valkey-server
  conda_image redis 8.8.0 redis-server redis-server
}

mongodb() {
  python3 -m pip install --quiet --target "$fresh/packages" pymongo==4.15.3 dnspython==2.8.0 ||
    die "$EX_HOST" "could not install PyMongo; this example needs pip (Debian: python3-pip)"
  conda_image mongodb 8.3.7 mongodb mongod
}

etcd() {
  install -D "$(built_program etcd)" etcd/etcd
  layer etcd
  image example/etcd:1 '{"Entrypoint": ["/etcd"]}' etcd
}

nats() {
  use_image_go_settings
  go -C "$sources" build -trimpath -buildvcs=false -ldflags '-s -w' -o "$PWD/nats/nats-server" github.com/nats-io/nats-server/v2
  layer nats
  image example/nats:1 '{"Entrypoint": ["/nats-server"]}' nats
}

# Older releases, with losses that a search must find, and their twin.
nats-releases() {
  local version
  use_image_go_settings
  for version in 2.10.22 2.10.23 2.12.1; do
    GOBIN=$PWD/$version go install -trimpath -ldflags '-s -w' "github.com/nats-io/nats-server/v2@v$version"
    layer "$version"
    image "example/nats:$version" '{"Entrypoint": ["/nats-server"]}' "$version"
  done
}

what=${1:-}
case $what in
  conformance | prometheus | shop) sources=$root/tests/$what ;;
  redis | valkey | mongodb | nats | nats-releases | etcd | postgresql | cloudnative-pg) sources=$root/examples/$what ;;
  *) die 2 "usage: setup/test-images.sh conformance|prometheus|shop|redis|valkey|mongodb|nats|nats-releases|etcd|postgresql|cloudnative-pg" ;;
esac
shopt -s nullglob
key=$(cat "$root/setup/test-images.sh" "$sources"/{go.*,*.go,*.sh} | sha256sum | cut -c 1-16)
result=$cache/test-images/$what-$key fresh=$cache/test-images/$what-incomplete
mkdir -p "$cache/test-images"
exec 7>"$cache/test-images/lock"
flock 7
if [ ! -d "$result" ]; then
  say "building the $what images; this takes a few minutes"
  rm -rf -- "${cache:?}/test-images/$what"-{incomplete,????????????????}
  mkdir -p "$fresh/work"
  cd "$fresh/work"
  "$what" >&2
  jq --slurp . manifest.jsonl >manifest.json
  tar --create --file ../images.tar -- *.json *.tar
  cd "$root"
  rm -rf -- "${fresh:?}/work"
  mv "$fresh" "$result"
fi
if [ "$sources" = "$root/examples/$what" ]; then ln -sf "$result/images.tar" "$sources/image.tar"; fi
for extra in operator.yaml packages; do
  if [ -e "$result/$extra" ]; then ln -sfn "$result/$extra" "$sources/$extra"; fi
done
echo "$result"
