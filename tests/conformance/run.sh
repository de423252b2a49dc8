#!/usr/bin/env bash
# Usage: tests/conformance/run.sh [OPTIONS of `ktcw-vm up`]
# Runs the Kubernetes conformance suite on a cluster named "conformance", and deletes the cluster once all tests have passed.
# After Ctrl-C or a failure, the same command runs the remaining tests. To start over, delete target/conformance.
#
# KTCW_CONFORMANCE_PARALLEL: number of tests that run at the same time (default: 6).
set -euo pipefail
# shellcheck source=setup/env.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../setup/env.sh"

version=$(go -C "$root/tests/conformance" list -m -f '{{.Version}}' k8s.io/kubernetes)
ktcw=${KTCW_PROGRAM:-$target/debug/ktcw-vm}

# Build first: the VMs may be in a network namespace without internet access.
if [ -z "${KTCW_CONFORMANCE:-}" ]; then
  "$root/setup/images.sh" "$ktcw" --kubernetes "$version"
  KTCW_CONFORMANCE=$("$root/setup/container-images.sh" "$root/tests/conformance")
  export KTCW_CONFORMANCE
  exec "$root/bin/ktcw-vm" libvirt exec -- "$root/tests/conformance/run.sh" "$@"
fi
suite=$KTCW_CONFORMANCE
export KTCW_CLUSTER=conformance no_proxy='*' NO_PROXY='*'
work=$(mktemp -d) registry=
trap '[ -z "$registry" ] || kill "$registry" 2>/dev/null; rm -rf -- "$work"' EXIT

"$ktcw" up --kubernetes "$version" --etcd 3 --workers 2 --worker-mem 2048 --no-golden "$@"
"$ktcw" image load "$suite/images.tar"
(umask 077 && "$ktcw" kubeconfig >"$work/kubeconfig")
ln -s "$(built_program hyperkube)" "$work/kubectl"

# The test of image volumes always pulls its image, so the workers need a registry that has it.
kitten=$("$suite/e2e.test" --list-images | grep /kitten:)
mirror=$("$ktcw" status --format json | jq --raw-output '.nodes[0].address | sub("[0-9]+$"; "1:5000")')
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $work/registry}}, http: {addr: '$mirror'}}" >"$work/registry.yml"
docker-registry serve "$work/registry.yml" >"$work/registry.log" 2>&1 &
registry=$!
curl --silent --show-error --fail --retry 10 --retry-delay 1 --retry-connrefused --output /dev/null "http://$mirror/v2/"
skopeo copy --quiet --dest-tls-verify=false "docker-archive:$suite/images.tar:$kitten" "docker://$mirror/${kitten#*/}"
echo "registries.\"${kitten%%/*}\".mirrors = [\"http://$mirror\"]" >"$work/cluster.toml"
"$ktcw" up --no-golden --config "$work/cluster.toml"

# On Ctrl-C, wait until the runner has written its results.
trap : INT TERM
"$suite/runner" -programs "$suite" -results "$target/conformance" -parallel "${KTCW_CONFORMANCE_PARALLEL:-6}" -- \
  --kubeconfig "$work/kubeconfig" --kubectl-path "$work/kubectl" ||
  die 1 "the results are in $target/conformance. The cluster is still running; to delete it: bin/ktcw-vm down -c $KTCW_CLUSTER"
"$ktcw" down --yes
say "the results are in $target/conformance"
