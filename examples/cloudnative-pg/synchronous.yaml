# A commit waits for the standby. Nothing else differs from the other file.
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 2
  imageName: example/postgresql:17
  postgresUID: 100
  postgresGID: 102
  storage: {size: 1Gi}
  affinity:
    podAntiAffinityType: required
    # The first instance becomes the primary. If the operator were cut off with it, nobody would start a failover.
    additionalPodAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            labelSelector: {matchLabels: {app.kubernetes.io/name: cloudnative-pg}}
            namespaces: [cnpg-system]
            topologyKey: kubernetes.io/hostname
  postgresql:
    synchronous: {method: any, number: 1}
    parameters: {shared_buffers: 32MB, jit: "off"}
