#!/usr/bin/env bash
# Usage: setup/container-images.sh DIRECTORY
# Builds the container images of an example or a test from the recipe DIRECTORY/image.sh, and links them there as image.tar.
# Prints the cache directory that has the results. Needs the VM image (`make images`). MIRROR selects the Debian mirror if apt has none.
#
# A recipe runs in an empty directory, and can use the functions below. $sources is its own directory, and $fresh takes further results.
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

postgresql_layer() {
  # LLVM and Z3 serve only PostgreSQL's JIT compiler, and would double the size.
  # shellcheck disable=SC2016  # mmdebstrap passes the root directory as $1
  debian_layer postgresql-17 --dpkgopt='path-exclude=/usr/lib/*/lib'{LLVM,z3}'*' \
    --customize-hook='rm -rf "$1"/var/lib/postgresql/* "$1"/usr/lib/postgresql/17/lib/bitcode' \
    --customize-hook='chroot "$1" sh -c "ln -s /usr/lib/postgresql/17/bin/* /usr/local/bin"'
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

sources=$(realpath -m -- "${1:-}") what=${sources##*/}
[ -e "$sources/image.sh" ] || die 2 "${1:-DIRECTORY}/image.sh does not exist; usage: setup/container-images.sh examples/redis"
shopt -s nullglob
key=$(cat "$root/setup/container-images.sh" "$sources"/{go.*,*.go,*.sh} | sha256sum | cut -c 1-16)
result=$cache/test-images/$what-$key fresh=$cache/test-images/$what-incomplete
mkdir -p "$cache/test-images"
exec 7>"$cache/test-images/lock"
flock 7
if [ ! -d "$result" ]; then
  say "building the $what images; this takes a few minutes"
  rm -rf -- "${cache:?}/test-images/$what"-{incomplete,????????????????}
  mkdir -p "$fresh/work"
  cd "$fresh/work"
  # shellcheck source=/dev/null
  . "$sources/image.sh" >&2
  jq --slurp . manifest.jsonl >manifest.json
  tar --create --file ../images.tar -- *.json *.tar
  cd "$root"
  rm -rf -- "${fresh:?}/work"
  mv "$fresh" "$result"
fi
ln -sf "$result/images.tar" "$sources/image.tar"
if [ -e "$result/operator.yaml" ]; then ln -sf "$result/operator.yaml" "$sources/operator.yaml"; fi
echo "$result"
