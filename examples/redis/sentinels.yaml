# Three Sentinels for replicas.yaml, which call its primary "main". They wait longer than a node needs to boot, so they promote
# no replica, and only the primary's disk decides whether a write survives.
apiVersion: v1
kind: Service
metadata: {name: sentinel}
spec: {selector: {app: sentinel}, ports: [{port: 26379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: sentinel}
spec:
  replicas: 3
  selector: {matchLabels: {app: sentinel}}
  template:
    metadata: {labels: {app: sentinel}}
    spec:
      volumes: [{name: config, emptyDir: {}}]
      containers:
        - name: sentinel
          image: example/redis:1
          command:
            - sh
            - -euc
            - |
              echo "sentinel monitor main $PRIMARY_SERVICE_HOST 6379 2" >/config/sentinel.conf
              echo "sentinel down-after-milliseconds main 600000" >>/config/sentinel.conf
              exec redis-server /config/sentinel.conf --sentinel --protected-mode no
          readinessProbe: {tcpSocket: {port: 26379}, periodSeconds: 2}
          volumeMounts: [{name: config, mountPath: /config}]
