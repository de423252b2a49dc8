resources: [store.yaml]
