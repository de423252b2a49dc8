#!/bin/sh
# Prints how many sessions of exec, attach and port-forward this node's API server has finished, and how many are open.
set -eu
metrics=$(kubectl --kubeconfig /etc/kubernetes/admin.kubeconfig --server https://127.0.0.1:6443 get --raw /metrics)
printf '%s\n' "$metrics" | awk '
  !/subresource="(exec|attach|portforward)"/ { next }
  /^apiserver_request_total/ { finished += $NF }
  /^apiserver_longrunning_requests/ { open += $NF }
  END { print finished + 0, open + 0 }'
