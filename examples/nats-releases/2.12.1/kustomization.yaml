resources: [../../nats]
images: [{name: example/nats, newTag: 2.12.1}]
