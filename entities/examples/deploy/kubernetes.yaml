# Three nodes of entities/examples/service.rs. docs/src/production.md explains the settings.
# After the first command, push the image to a registry that your cluster can read, and put its name below.
#
#   docker build -f entities/examples/deploy/Dockerfile -t ordu-shop:0.1.0 .
#   kubectl create secret generic shop \
#       --from-literal=secret=$(openssl rand -hex 32) --from-literal=token=$(openssl rand -hex 32)
#   kubectl apply -f entities/examples/deploy/kubernetes.yaml
#   kubectl port-forward shop-0 8080   # the console, which asks for the token
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: { app: shop }
  ports:
    - { name: cluster, port: 4000 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop
spec:
  serviceName: shop
  replicas: 3
  # No pod is ready before the store has a majority, so they start together.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and can stop a second pod while one is down.
  # The script `roll-out` replaces the pods within the budget. `kubectl rollout restart` needs that
  # script too, and `kubectl rollout status` doesn't work with this strategy.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app: shop }
  template:
    metadata:
      labels: { app: shop }
    spec:
      # Longer than the timeout of `leave`, 30 s.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: shop }
      containers:
        - name: shop
          image: ordu-shop:0.1.0
          ports:
            - { name: cluster, containerPort: 4000 }
            - { name: console, containerPort: 8080 }
          env:
            - name: SHOP_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: SHOP_ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: SHOP_DNS, value: "shop.$(NAMESPACE).svc.cluster.local." }
            # Without a host, the program listens on IPv4 or IPv6, whichever the pod's address is.
            - { name: SHOP_LISTEN, value: ":4000" }
            - { name: SHOP_REPLICAS, value: "shop-0,shop-1,shop-2" }
            - { name: SHOP_DATA, value: /data }
            - { name: SHOP_CONSOLE, value: ":8080" }
            - name: SHOP_SECRET
              valueFrom: { secretKeyRef: { name: shop, key: secret } }
            - name: SHOP_TOKEN
              valueFrom: { secretKeyRef: { name: shop, key: token } }
          # The console answers only after the node has started. A probe waits up to 5 s
          # for the node.
          startupProbe:
            httpGet: { path: /healthz, port: console }
            periodSeconds: 2
            timeoutSeconds: 8
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /healthz, port: console }
            timeoutSeconds: 8
          readinessProbe:
            httpGet: { path: /readyz, port: console }
            periodSeconds: 2
            timeoutSeconds: 8
          # No CPU limit: throttling delays heartbeats.
          resources:
            requests: { cpu: 100m, memory: 256Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
---
# Updates and the maintenance of machines must leave a majority of the replicas running.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: shop }
