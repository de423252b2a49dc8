resources: [../../nats]
images: [{name: example/nats, newTag: 2.10.22}]
