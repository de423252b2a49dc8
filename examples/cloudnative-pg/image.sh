# The recipe of this example's image.tar, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

# The operator, its release manifest, and PostgreSQL with a tag from which the operator can read the version.
module=github.com/cloudnative-pg/cloudnative-pg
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
