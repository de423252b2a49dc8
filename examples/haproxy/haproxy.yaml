# A proxy without data, in front of the Service of examples/redis/redis.yaml, and on another worker.
apiVersion: v1
kind: Service
metadata: {name: proxy}
spec: {selector: {app: proxy}, ports: [{port: 6379}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: proxy}
data:
  haproxy.cfg: |
    global
      maxconn 200
    listen redis
      mode tcp
      bind :6379
      timeout connect 1s
      timeout client 1m
      timeout server 1m
      server redis "${REDIS_SERVICE_HOST}:6379"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: proxy}
spec:
  selector: {matchLabels: {app: proxy}}
  template:
    metadata: {labels: {app: proxy}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {labelSelector: {matchLabels: {app: redis}}, topologyKey: kubernetes.io/hostname}
      volumes: [{name: config, configMap: {name: proxy}}]
      containers:
        - name: haproxy
          image: example/haproxy:1
          args: [-f, /config/haproxy.cfg]
          volumeMounts: [{name: config, mountPath: /config}]
