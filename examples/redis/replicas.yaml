# A primary and two replicas with equal labels, each on a worker of its own. The primary is always redis-1.
# The Service redis leads to all three, although the replicas refuse writes.
apiVersion: v1
kind: Service
metadata: {name: redis}
spec: {selector: {app: redis}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: Service
metadata: {name: primary}
spec: {selector: {statefulset.kubernetes.io/pod-name: redis-1}, ports: [{port: 6379}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: redis}}, topologyKey: kubernetes.io/hostname}
      containers:
        - name: redis
          image: example/redis:1
          command:
            - sh
            - -euc
            # By default, a replica needs a minute to notice that the primary's node has lost power.
            - |
              [ "$POD" = redis-1 ] || set -- --replicaof "$PRIMARY_SERVICE_HOST" 6379
              exec start-redis --dir /data --protected-mode no --appendonly yes --appendfsync "$APPENDFSYNC" \
                --repl-timeout 5 --repl-ping-replica-period 1 --repl-diskless-sync-delay 0 "$@"
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          envFrom: [{configMapRef: {name: redis}}]
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
