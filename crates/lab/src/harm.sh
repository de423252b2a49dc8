# Prints "NAME yes" or "NAME no" for each component on a node: whether the credentials with which it runs may do everything.
# If the API does not answer, only the name is printed.
# shellcheck shell=bash
pattern='^([0-9]+) .*(kube-controller-manager|kube-scheduler|kube-proxy|kubelet)( .*)? --kubeconfig[= ]([^ ]+)'
while read -r process; do
  [[ $process =~ $pattern ]] || continue
  kubeconfig=/proc/${BASH_REMATCH[1]}/root${BASH_REMATCH[4]}
  echo "${BASH_REMATCH[2]} $(kubectl --kubeconfig "$kubeconfig" --cache-dir '' --request-timeout 20s auth can-i '*' '*' 2>/dev/null)"
done < <(pgrep --list-full --full -- --kubeconfig)
