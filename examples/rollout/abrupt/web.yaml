# A web service whose requests take two seconds. Like many servers, it exits as soon as it gets SIGTERM.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: localhost/ktcw/pause:1.0   # busybox, which every node has
          command:
            - sh
            - -c
            - |
              mkdir /tmp/cgi-bin; cd /tmp/cgi-bin
              printf '#!/bin/sh\nsleep 2; echo Content-Type: text/plain; echo; echo done' >order; busybox chmod +x order
              trap exit TERM
              httpd -f -p 8080 -h /tmp & wait
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
