#!/usr/bin/env bash
# Kubernetes 1.34.3: `COMPONENT FLAGS --version` looks like a way to ask a new release whether it accepts the flags of the old one.
# The control plane components then reject a feature gate that has been removed. The kubelet prints its version and exits with 0,
# although it does not start with that gate. Also seen by hand with 1.36.3.
#
# Seen (with KubeletCredentialProviders, a gate of earlier releases):
#   kube-apiserver --version: rejected
#   kube-controller-manager --version: rejected
#   kube-scheduler --version: rejected
#   kubelet --version: Kubernetes v1.34.3
#   kubelet --config=missing.yaml: rejected
#
# Needs micromamba. No server is started.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf -- "$work"' EXIT
micromamba create --quiet --yes --prefix "$work/env" --channel conda-forge kubernetes-server=1.34.3 >/dev/null
cd "$work"

ask() {
  local output
  if output=$(timeout 60 "env/bin/$1" --feature-gates=KubeletCredentialProviders=true "$2" 2>&1); then
    echo "$*: $(grep -o 'Kubernetes v[0-9.]*' <<<"$output")"
  elif [[ $output == *'unrecognized feature gate'* ]]; then
    echo "$*: rejected"
  fi
}

{
  for component in kube-apiserver kube-controller-manager kube-scheduler kubelet; do ask "$component" --version; done
  ask kubelet --config=missing.yaml
} | tee seen
diff - seen <<'EXPECTED'
kube-apiserver --version: rejected
kube-controller-manager --version: rejected
kube-scheduler --version: rejected
kubelet --version: Kubernetes v1.34.3
kubelet --config=missing.yaml: rejected
EXPECTED
