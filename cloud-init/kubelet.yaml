apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  anonymous:
    enabled: false
  webhook:
    enabled: true
  x509:
    clientCAFile: /etc/kubernetes/pki/ca.pem
authorization:
  mode: Webhook
tlsCertFile: /etc/kubernetes/pki/kubelet-server.pem
tlsPrivateKeyFile: /etc/kubernetes/pki/kubelet-server-key.pem
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: systemd
clusterDNS:
  - {{ dns_service }}
clusterDomain: cluster.local
resolvConf: /etc/resolv.conf
registerWithTaints: {{ taints }}
staticPodPath: /etc/kubernetes/manifests
# The node swaps to compressed memory. Its pods do not.
failSwapOn: false
# When the node shuts down, pods get their preStop hooks and their grace period, up to this limit. Critical pods stop last.
shutdownGracePeriod: 1h
shutdownGracePeriodCriticalPods: 2m
# Disks are small, so limit the size of container logs.
containerLogMaxSize: 5Mi
containerLogMaxFiles: 2
