# One node that is both the broker and the controller.
apiVersion: v1
kind: Service
metadata: {name: kafka}
spec: {selector: {app: kafka}, ports: [{port: 9092}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: kafka-server}
data:
  server.properties: |
    process.roles=broker,controller
    node.id=1
    log.dirs=/data/kafka
    listeners=PLAINTEXT://0.0.0.0:9092,CONTROLLER://127.0.0.1:9093
    advertised.listeners=PLAINTEXT://kafka:9092
    controller.listener.names=CONTROLLER
    controller.quorum.voters=1@127.0.0.1:9093
    offsets.topic.replication.factor=1
    offsets.topic.num.partitions=1
    # The default takes 128 MiB of the heap.
    log.cleaner.dedupe.buffer.size=8388608
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kafka}
spec:
  selector: {matchLabels: {app: kafka}}
  template:
    metadata: {labels: {app: kafka}}
    spec:
      volumes: [{name: config, configMap: {name: kafka-server}}]
      containers:
        - name: kafka
          image: example/kafka:1
          args: [/config/server.properties, --override, log.flush.interval.messages=$(FLUSH_INTERVAL_MESSAGES)]
          # Otherwise each start prints thousands of lines.
          env: [{name: JAVA_TOOL_OPTIONS, value: -Dorg.slf4j.simpleLogger.defaultLogLevel=warn}]
          envFrom: [{configMapRef: {name: kafka}}]
          readinessProbe: {tcpSocket: {port: 9092}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /config}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
