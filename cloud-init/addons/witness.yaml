# Runs a small web server on every worker. `verify` uses these pods to test pod-to-pod traffic, Services and DNS.
apiVersion: v1
kind: Namespace
metadata:
  name: ktcw-system
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: witness
  namespace: ktcw-system
  labels: {app: witness}
spec:
  selector:
    matchLabels: {app: witness}
  template:
    metadata:
      labels: {app: witness}
    spec:
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      tolerations:
        - {operator: Exists}
      containers:
        - name: witness
          image: "{{ image pause }}"
          imagePullPolicy: Never
          command: ["/bin/sh", "-c"]
          args:
            - |
              mkdir -p /tmp/www && echo "$NODE_NAME" > /tmp/www/index.html
              echo "witness on $NODE_NAME ready"
              exec httpd -f -p 8080 -h /tmp/www
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources:
            requests: {cpu: 5m, memory: 8Mi}
            limits: {memory: 32Mi}
          ports:
            - {name: http, containerPort: 8080}
---
apiVersion: v1
kind: Service
metadata:
  name: witness
  namespace: ktcw-system
spec:
  selector: {app: witness}
  ports:
    - {name: http, port: 80, targetPort: 8080}
