apiVersion: v1
kind: Secret
metadata: {name: minio}
stringData: {password: only-for-this-example}
---
apiVersion: v1
kind: Service
metadata: {name: minio}
spec: {selector: {app: minio}, ports: [{port: 9000}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: minio}
spec:
  selector: {matchLabels: {app: minio}}
  template:
    metadata: {labels: {app: minio}}
    spec:
      # MinIO takes each variable that starts with MINIO_ for a setting.
      enableServiceLinks: false
      containers:
        - name: minio
          image: example/minio:2025.01.20.14.49.07
          args: [server, /data/objects]
          env:
            - {name: HOME, value: /data}
            - {name: MINIO_ROOT_USER, value: app}
            - {name: MINIO_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: minio, key: password}}}
            - {name: MINIO_BROWSER, value: "off"}
            - {name: MINIO_UPDATE, value: "off"}
            # By default, MinIO RELEASE.2025-01-20 flushes an object, but not the rename that makes it visible. A power cut could
            # then lose an acknowledged object.
            - {name: MINIO_FS_OSYNC, value: "on"}
          readinessProbe: {httpGet: {port: 9000, path: /minio/health/cluster}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
