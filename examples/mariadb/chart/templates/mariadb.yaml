apiVersion: v1
kind: Secret
metadata: {name: {{ .Release.Name }}}
data:
  # Each installation gets another one, with any printable characters.
  password: {{ randAscii 32 | b64enc }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Release.Name }}}
data:
  init.sql: |
    CREATE DATABASE IF NOT EXISTS app;
    EXECUTE IMMEDIATE CONCAT('CREATE USER IF NOT EXISTS app IDENTIFIED BY ', QUOTE(CONVERT(LOAD_FILE('/secret/password') USING utf8mb4)));
    GRANT ALL ON app.* TO app;
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}}
spec: {selector: {app: {{ .Release.Name }}}, ports: [{port: 3306}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app: {{ .Release.Name }}}}
  template:
    metadata: {labels: {app: {{ .Release.Name }}}}
    spec:
      volumes: [{name: secret, secret: {secretName: {{ .Release.Name }}}}, {name: init, configMap: {name: {{ .Release.Name }}}}]
      initContainers:
        - name: seed
          image: example/mariadb:1
          command: [busybox, sh, -ec, "test -d /data/db || { busybox cp -a /seed/. /data/new; busybox mv /data/new /data/db; busybox sync; }"]
          volumeMounts: [{name: data, mountPath: /data}]
      containers:
        - name: mariadb
          image: example/mariadb:1
          args:
            - --no-defaults
            - --innodb-flush-log-at-trx-commit={{ .Values.flushLogAtCommit }}
            - --user=root
            - --datadir=/data/db
            - --tmpdir=/data
            - --socket=/data/socket
            - --pid-file=/data/pid
            - --init-file=/init/init.sql
            - --skip-name-resolve
            - --innodb-buffer-pool-size=32M
            - --innodb-log-file-size=8M
            - --innodb-undo-tablespaces=0
          readinessProbe: {tcpSocket: {port: 3306}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}, {name: init, mountPath: /init}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
