apiVersion: v1
kind: ConfigMap
metadata: {name: redis}
data: {APPENDFSYNC: always}
