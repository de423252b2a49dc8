apiVersion: v1
kind: ConfigMap
metadata: {name: kafka}
data: {FLUSH_INTERVAL_MESSAGES: "1"}
