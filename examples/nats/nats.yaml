apiVersion: v1
kind: Service
metadata: {name: nats}
spec: {selector: {app: nats}, ports: [{name: client, port: 4222}, {name: monitor, port: 8222}]}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {selector: {app: nats}, clusterIP: None, publishNotReadyAddresses: true}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nats}
spec:
  replicas: 3
  serviceName: peers
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: nats}}
  template:
    metadata: {labels: {app: nats}}
    spec:
      # Each broker gets a worker of its own, if there are enough.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {labelSelector: {matchLabels: {app: nats}}, topologyKey: kubernetes.io/hostname}
      volumes: [{name: config, configMap: {name: nats}}]
      containers:
        - name: nats
          image: example/nats:1
          args:
            - --config=/config/nats.conf
            - --name=$(POD)
            - --http_port=8222
            - --cluster_name=example
            - --cluster=nats://0.0.0.0:6222
            - --routes=nats://nats-0.peers:6222,nats://nats-1.peers:6222,nats://nats-2.peers:6222
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          readinessProbe: {httpGet: {port: 8222, path: /healthz}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
