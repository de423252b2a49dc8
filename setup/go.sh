#!/usr/bin/env bash
# Usage: setup/go.sh vet|test|fmt
# Checks the Go programs in images/ and tests/conformance/.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/env.sh"

case ${1:-} in
  vet)
    use_image_go_settings
    for module in "$root"/images/*/go.mod; do
      cd "$(dirname "$module")"
      go mod verify >/dev/null || die 1 "$module: a module in the cache was changed after its download"
      # images/runtime only pins versions.
      compgen -G '*.go' >/dev/null || continue
      go vet -trimpath -mod=readonly ./... || die 1 "go vet: ${module%/go.mod}"
      say "go vet ${PWD#"$root"/}: ok"
    done
    ;;
  test)
    use_image_go_settings
    go -C "$root/images/clock" test -trimpath .
    # Only these files, because the rest of the package would compile etcd.
    go -C "$root/images/etcd" test -trimpath presets.go presets_test.go
    go -C "$root/tests/conformance" test -trimpath .
    ;;
  fmt)
    unformatted=$(gofmt -l "$root/images" "$root/tests/conformance")
    [ -z "$unformatted" ] || die 1 "run gofmt -w on: $unformatted"
    ;;
  *) die 2 "usage: setup/go.sh vet|test|fmt" ;;
esac
