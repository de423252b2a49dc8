#!/usr/bin/env bash
# Usage: tests/clients/run.sh [OPTIONS of pytest]
# Tests the scripts in clients/ against their real servers, which it installs in the cache directory. `-k kafka` selects one server.
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"
cd "$root/tests/clients"

# Debian puts its servers there, and only root has that directory in PATH.
PATH=$PATH:/usr/sbin
for program in micromamba mvn java go mariadbd pgbouncer nutcracker openssl; do
  command -v "$program" >/dev/null || die "$EX_HOST" "these tests need $program; see docs/testing.md"
done
export KTCW_SERVERS=$cache/client-servers
mkdir -p "$KTCW_SERVERS"
for package in valkey-server=9.1.0 postgresql=18.6 mysql-server=9.6.0 mongodb=8.3.7 rabbitmq-server=4.2.5 minio-server=2025.01.20.14.49.07; do
  [ -e "$KTCW_SERVERS/${package%=*}/bin" ] || micromamba create --yes --quiet --root-prefix "$KTCW_SERVERS/conda" \
    --prefix "$KTCW_SERVERS/${package%=*}" --override-channels --channel conda-forge "$package"
done
[ -e "$KTCW_SERVERS/nats-server" ] ||
  (use_image_go_settings && go -C "$root/examples/nats" build -trimpath -buildvcs=false -o "$KTCW_SERVERS" github.com/nats-io/nats-server/v2)
[ -e "$KTCW_SERVERS/kafka" ] || mvn --quiet --batch-mode dependency:copy-dependencies "-DoutputDirectory=$KTCW_SERVERS/kafka"

# The versions that the scripts themselves declare.
mapfile -t drivers < <(sed -n 's/^# dependencies = \["\(.*\)"\]$/\1/p' "$root"/clients/*.py)
[ -e "$KTCW_SERVERS/python" ] || python3 -m venv "$KTCW_SERVERS/python"
"$KTCW_SERVERS/python/bin/pip" install --quiet pytest "${drivers[@]}"
PYTHONPYCACHEPREFIX=$KTCW_SERVERS/bytecode exec "$KTCW_SERVERS/python/bin/pytest" -p no:cacheprovider "$@"
