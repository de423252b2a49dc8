# The shop of the labs. Customers reach `web` through a node port. `web` finds `orders` by DNS, and `orders` writes to a claim.
- apiVersion: v1
  kind: Namespace
  metadata:
    name: lab-shop
    labels: {ktcw-vm/lab: shop}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: web, namespace: lab-shop}
  data: {order: "{{ web/order }}", list: "{{ web/list }}"}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: orders, namespace: lab-shop}
  data: {order: "{{ orders/order }}", list: "{{ orders/list }}"}
# Two replicas keep different orders on different workers, so the shop can take orders while one worker is off.
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: orders, namespace: lab-shop}
  spec:
    replicas: "{{ stores }}"
    serviceName: orders-pods
    podManagementPolicy: Parallel
    selector:
      matchLabels: {app: orders}
    template:
      metadata:
        labels: {app: orders}
      spec:
        automountServiceAccountToken: false
        terminationGracePeriodSeconds: 5
        securityContext: &unprivileged {runAsNonRoot: true, runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
        topologySpreadConstraints:
          - maxSkew: 1
            topologyKey: kubernetes.io/hostname
            whenUnsatisfiable: DoNotSchedule
            nodeTaintsPolicy: Honor
            labelSelector:
              matchLabels: {app: orders}
        containers:
          - name: orders
            image: "{{ image }}"
            imagePullPolicy: Never
            command: &serve [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /www & wait"]
            ports: &ports [{name: http, containerPort: 8080}]
            readinessProbe: &listens {tcpSocket: {port: http}, periodSeconds: 2, timeoutSeconds: 5}
            # The pod serves until every node has removed it from the Service, so a deploy loses no order.
            lifecycle: &lingers {preStop: {sleep: {seconds: 4}}}
            resources: &small {requests: {cpu: 5m, memory: 8Mi}, limits: {memory: 64Mi}}
            securityContext: &restricted {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
            volumeMounts:
              - {name: program, mountPath: /www/cgi-bin}
              - {name: data, mountPath: /data}
        volumes:
          - {name: program, configMap: {name: orders, defaultMode: 493}}
    volumeClaimTemplates:
      - metadata: {name: data}
        spec:
          storageClassName: standard
          accessModes: [ReadWriteOnce]
          resources:
            requests: {storage: 16Mi}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, namespace: lab-shop}
  spec:
    replicas: 2
    revisionHistoryLimit: 2
    strategy:
      rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
    selector:
      matchLabels: {app: web}
    template:
      metadata:
        labels: {app: web}
      spec:
        automountServiceAccountToken: false
        terminationGracePeriodSeconds: 5
        securityContext: *unprivileged
        dnsConfig:
          options: [{name: timeout, value: "1"}, {name: attempts, value: "1"}]
        topologySpreadConstraints:
          - maxSkew: 1
            topologyKey: kubernetes.io/hostname
            whenUnsatisfiable: DoNotSchedule
            nodeTaintsPolicy: Honor
            matchLabelKeys: [pod-template-hash]
            labelSelector:
              matchLabels: {app: web}
        containers:
          - name: web
            image: "{{ image }}"
            imagePullPolicy: Never
            command: *serve
            ports: *ports
            readinessProbe: *listens
            lifecycle: *lingers
            resources: *small
            securityContext: *restricted
            volumeMounts:
              - {name: program, mountPath: /www/cgi-bin}
        volumes:
          - {name: program, configMap: {name: web, defaultMode: 493}}
- apiVersion: v1
  kind: Service
  metadata: {name: orders, namespace: lab-shop}
  spec:
    selector: {app: orders}
    ports: [{name: http, port: 80, targetPort: http}]
- apiVersion: v1
  kind: Service
  metadata: {name: orders-pods, namespace: lab-shop}
  spec:
    clusterIP: None
    publishNotReadyAddresses: true
    selector: {app: orders}
- apiVersion: v1
  kind: Service
  metadata: {name: web, namespace: lab-shop}
  spec:
    type: NodePort
    selector: {app: web}
    ports: [{name: http, port: 80, targetPort: http, nodePort: "{{ port }}"}]
