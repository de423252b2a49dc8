apiVersion: v1
kind: Secret
metadata: {name: rabbitmq}
stringData: {password: only-for-this-example}
---
apiVersion: v1
kind: Service
metadata: {name: rabbitmq}
spec: {selector: {app: rabbitmq}, ports: [{port: 5672}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: rabbitmq}
spec:
  selector: {matchLabels: {app: rabbitmq}}
  template:
    metadata: {labels: {app: rabbitmq}}
    spec:
      containers:
        - name: rabbitmq
          image: example/rabbitmq:1
          env:
            - {name: HOME, value: /data}
            - {name: LANG, value: C.UTF-8}
            - {name: RABBITMQ_MNESIA_BASE, value: /data/mnesia}
            - {name: RABBITMQ_NODENAME, value: rabbit@localhost}
            - {name: RABBITMQ_LOGS, value: "-"}
            - {name: RABBITMQ_DEFAULT_USER, value: app}
            - {name: RABBITMQ_DEFAULT_PASS, valueFrom: {secretKeyRef: {name: rabbitmq, key: password}}}
            # Idle schedulers spin by default, which an emulated worker cannot afford.
            - {name: RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS, value: +sbwt none +sbwtdcpu none +sbwtdio none +Q 4096}
          readinessProbe: {tcpSocket: {port: 5672}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
