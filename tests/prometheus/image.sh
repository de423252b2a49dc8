# The recipe of Debian's Prometheus, under the name that docs/prometheus.md uses, for setup/container-images.sh.
# shellcheck shell=bash disable=SC2154  # that script sets the variables

debian_layer prometheus
image prom/prometheus:v2.53.3 '{"Entrypoint": ["prometheus"], "User": "nobody"}' debian
