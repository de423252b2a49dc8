apiVersion: v1
kind: ConfigMap
metadata: {name: postgresql}
data: {SYNCHRONOUS_STANDBYS: ""}
