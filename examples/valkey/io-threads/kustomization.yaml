resources: [../redis]
patches:
  - target: {kind: StatefulSet}
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/args
        value: [--dir, /data, --protected-mode, "no", --appendonly, "yes", --appendfsync, always, --io-threads, "4"]
