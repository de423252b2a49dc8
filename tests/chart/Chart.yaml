apiVersion: v2
name: web
description: A web server that lists the revisions of its release, which it keeps on a volume.
version: 1.0.0
