apiVersion: v1
kind: ConfigMap
metadata: {name: nats}
data: {nats.conf: 'jetstream {store_dir: "/data", sync_interval: always}'}
