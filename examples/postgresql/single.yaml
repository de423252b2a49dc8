apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
        - name: postgresql
          image: example/postgresql:1
          command:
            - sh
            - -ec
            - |
              if [ ! -d /data/postgres ]; then
                rm -rf /data/new
                initdb --auth=trust --no-locale --wal-segsize=1 /data/new
                echo 'host all all all trust' >>/data/new/pg_hba.conf
                mv /data/new /data/postgres
              fi
              rm -f /data/postgres/postmaster.pid
              exec postgres -D /data/postgres -c listen_addresses='*' -c shared_buffers=16MB -c jit=off -c unix_socket_directories=/tmp
          # The tools that `kubectl exec` starts find the server through this variable.
          env: [{name: PGHOST, value: /tmp}]
          ports: [{containerPort: 5432}]
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
