# Kafka's default: it leaves flushing to the kernel, and relies on other brokers until then.
apiVersion: v1
kind: ConfigMap
metadata: {name: kafka}
data: {FLUSH_INTERVAL_MESSAGES: "9223372036854775807"}
