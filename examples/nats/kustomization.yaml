# The base of examples/nats-releases.
resources: [nats.yaml]
