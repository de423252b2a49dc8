# The same service. Its hook delays SIGTERM until the pod has left the Service and answered its last requests.
# That is enough because busybox closes each connection after one request. A server that keeps them must also shut down gracefully.
resources: [../abrupt]
patches:
  - target: {kind: Deployment, name: web}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/lifecycle
        value: {preStop: {sleep: {seconds: 10}}}
