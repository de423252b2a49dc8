resources: [../valkey]
images: [{name: example/valkey, newName: example/redis, newTag: 8.8.0}]
