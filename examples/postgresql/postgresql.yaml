apiVersion: v1
kind: Service
metadata: {name: postgresql}
spec: {selector: {role: primary}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: start}
data:
  start.sh: |
    if [ ! -d /data/postgres ]; then
      rm -rf /data/new
      if [ "$HOSTNAME" = primary-0 ]; then
        initdb --auth=trust --no-locale --wal-segsize=1 /data/new
        printf 'host %s all all trust\n' all replication >>/data/new/pg_hba.conf
      else
        until pg_basebackup --host=postgresql --checkpoint=fast --write-recovery-conf --pgdata=/data/new; do sleep 1; done
      fi
      mv /data/new /data/postgres
    fi
    rm -f /data/postgres/postmaster.pid
    exec postgres -D /data/postgres -c listen_addresses='*' -c wal_keep_size=64MB -c shared_buffers=16MB -c jit=off \
      -c unix_socket_directories=/tmp -c synchronous_standby_names="$SYNCHRONOUS_STANDBYS"
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: primary}
spec:
  selector: {matchLabels: {role: primary}}
  template:
    metadata: {labels: {role: primary}}
    spec:
      nodeSelector: {kubernetes.io/hostname: worker-0}
      volumes: [{name: start, configMap: {name: start}}]
      containers:
        - name: postgresql
          image: example/postgresql:1
          command: [sh, -e, /start/start.sh]
          envFrom: [{configMapRef: {name: postgresql}}]
          ports: [{containerPort: 5432}]
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}, {name: start, mountPath: /start}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: standby}
spec:
  selector: {matchLabels: {role: standby}}
  template:
    metadata: {labels: {role: standby}}
    spec:
      nodeSelector: {kubernetes.io/hostname: worker-1}
      volumes: [{name: start, configMap: {name: start}}]
      containers:
        - name: postgresql
          image: example/postgresql:1
          command: [sh, -e, /start/start.sh]
          ports: [{containerPort: 5432}]
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}, {name: start, mountPath: /start}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
