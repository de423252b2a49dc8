#!/usr/bin/env bash
# Usage: setup/tool.sh actionlint|cargo-deb|cargo-deny|eslint|govulncheck|helm|mdbook|mypy|playwright-core|ruff|tsc
# Prints the path of a development tool. Builds it first if it is not in the cache.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

name=${1:-}
case $name in
  actionlint) version=1.7.12 ;;
  cargo-deb) version=3.8.0 ;;
  cargo-deny) version=0.22.3 ;;
  eslint) version=10.18.0 packages=("eslint@$version" @eslint/js@10.0.1 globals@17.16.0) ;;
  govulncheck) version=1.11.0 ;;
  helm) version=4.3.3 ;;
  mdbook) version=0.5.4 ;;
  mypy) version=2.5.0 ;;
  playwright-core) version=1.66.1 packages=("playwright-core@$version") ;;
  ruff) version=0.17.9 ;;
  tsc) version=7.1.2 packages=("typescript@$version") ;;
  *) die 2 "usage: setup/tool.sh actionlint|cargo-deb|cargo-deny|eslint|govulncheck|helm|mdbook|mypy|playwright-core|ruff|tsc" ;;
esac
dir=$cache/tools/$name-$version
binary=$dir/bin/$name

mkdir -p "$cache/tools"
exec 9>"$cache/tools/$name.lock"
flock 9
if [ ! -x "$binary" ]; then
  say "building $name $version; this takes a few minutes, but only once"
  fresh=$dir.$$
  trap 'rm -rf -- "$fresh"' EXIT
  case $name in
    # Build in / so that this project's settings do not apply. Optimising takes far longer than these tools run.
    cargo-deb | cargo-deny | mdbook) (cd / && CARGO_TARGET_DIR="$fresh/target" CARGO_PROFILE_DEV_DEBUG=0 \
      cargo install --debug --quiet --locked --version "$version" --root "$fresh" "$name") >&2 ;;
    mypy | ruff)
      python3 -m venv "$fresh"
      "$fresh/bin/pip" install --quiet --disable-pip-version-check "$name==$version" >&2
      # The environment moves, so its script cannot name its Python.
      # shellcheck disable=SC2016
      [ "$name" = ruff ] || printf '#!/bin/sh\nexec "${0%%/*}/python3" -m mypy "$@"\n' >"$fresh/bin/mypy"
      ;;
    eslint | playwright-core | tsc)
      command -v npm >/dev/null || die "$EX_HOST" "$name needs Node.js 26 with npm"
      npm install --prefix "$fresh" --silent --no-audit --no-fund --ignore-scripts "${packages[@]}" >&2
      ln -s node_modules/.bin "$fresh/bin"
      ;;
    actionlint) (cd / && GOFLAGS='' GOBIN="$fresh/bin" go install "github.com/rhysd/actionlint/cmd/$name@v$version") >&2 ;;
    helm) (cd / && GOFLAGS='-gcflags=all=-l' GOBIN="$fresh/bin" go install "helm.sh/helm/v4/cmd/$name@v$version") >&2 ;;
    govulncheck) (cd / && GOFLAGS='' GOBIN="$fresh/bin" go install "golang.org/x/vuln/cmd/$name@v$version") >&2 ;;
  esac
  rm -rf -- "$fresh/target" "$dir"
  mv "$fresh" "$dir"
fi
echo "$binary"
