apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection:
  kubeconfig: /etc/kubernetes/kube-proxy.kubeconfig
mode: nftables
clusterCIDR: {{ pod_cidr }}
detectLocalMode: ClusterCIDR
metricsBindAddress: 127.0.0.1:10249
# The health endpoint has no TLS, and nothing outside the node needs it.
healthzBindAddress: 127.0.0.1:10256
conntrack:
  # Keep the kernel's default size of the conntrack table.
  maxPerCore: 0
  min: 0
