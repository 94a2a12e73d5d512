# A service with an anchor: no volumes, no stable names, and ordinary updates (docs/anchors.md).
# This file is generated from the chart beside it, whose values.yaml explains the settings.
# Replace the image, which stands for the service of docs/service.md, and run:
#
#   openssl rand -hex 32 | kubectl create secret generic orders --from-file=secret=/dev/stdin
#   kubectl apply -f anchored.yaml
#
# If your installed manifest has a Lease, first read docs/deploy/README.md, "Taking the Lease out of
# a manifest".
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "orders"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
spec:
  podSelector:
    matchLabels:
      app: orders
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: orders
  ingress:
    # The members.
    - ports: [{ port: 7001 }, { port: members }]
      from:
        - podSelector:
            matchLabels:
              app: "orders"
            matchExpressions: [{ key: pod-template-hash, operator: Exists }]
    # The probes and the metrics. A pod's own node is always admitted.
    - ports: [{ port: 8080 }, { port: probes }]
      from:
        - podSelector: {}
    # The application.
    - ports: [{ port: 8000 }, { port: "http" }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "orders"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
spec:
  # Node drains evict one pod at a time.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: orders
      app.kubernetes.io/instance: orders
      app.kubernetes.io/name: orders
---
# The last pod of an uninstall needs the account, the role and the binding to record its stop.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "orders"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    helm.sh/resource-policy: keep
automountServiceAccountToken: true
---
# The other mode would start an empty cluster. Argo CD cannot look up the release, but it applies
# this first, and stops when Kubernetes refuses to change it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: "orders-mode"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
  annotations:
    argocd.argoproj.io/sync-wave: "-1"
immutable: true
data:
  persistence: "false"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "orders-anchor"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    helm.sh/resource-policy: keep
rules:
  # The pods create their Lease, so that an uninstall leaves it alone.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Without this limit, a pod with a mistyped name would found a second cluster.
    resourceNames: ["orders"]
    verbs: [get, update, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "orders-anchor"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
  annotations:
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: orders-anchor
subjects:
  - kind: ServiceAccount
    name: "orders"
---
apiVersion: v1
kind: Service
metadata:
  name: "orders"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
spec:
  type: ClusterIP
  selector:
    app: orders
    app.kubernetes.io/instance: orders
    app.kubernetes.io/name: orders
  # A named target reaches both the old and the new pods while an update changes a port.
  ports:
    - { name: http, port: 80, targetPort: http }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "orders"
  labels:
    app: "orders"
    app.kubernetes.io/name: "orders"
    app.kubernetes.io/instance: "orders"
spec:
  replicas: 3
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app: "orders"
  template:
    metadata:
      labels:
        app: orders
        app.kubernetes.io/instance: orders
        app.kubernetes.io/name: orders
      # By default, the cluster autoscaler removes no node on which a pod has an emptyDir.
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: data
    spec:
      serviceAccountName: "orders"
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 90
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: "orders"
              app.kubernetes.io/name: "orders"
              app.kubernetes.io/instance: "orders"
          matchLabelKeys: [pod-template-hash] # ignores the pods that an update will stop
      securityContext:
        fsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: "orders"
          image: "orders:1"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            requests:
              cpu: 100m
              ephemeral-storage: 2Gi
              memory: 256Mi
          readinessProbe:
            httpGet:
              path: /ready
              port: probes
            periodSeconds: 2
            timeoutSeconds: 3
          # With a longer grace period, a restart by this probe would give up the tree.
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /alive
              port: probes
            terminationGracePeriodSeconds: 1
            timeoutSeconds: 3
          env:
            - { name: LEASE, value: "orders" }
            - { name: DATA, value: /data }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: RECOVER_AFTER_SECONDS, value: "20" }
            - { name: OUTLAST_OUTAGE_SECONDS, value: "60" }
            - { name: PORT_HTTP, value: "8000" }
            - { name: PORT_MEMBERS, value: "7001" }
            - { name: PORT_PROBES, value: "8080" }
            - { name: SECRET_FILE, value: /secret/secret }
          ports:
            - { name: "http", containerPort: 8000 }
            - { name: "members", containerPort: 7001 }
            - { name: "probes", containerPort: 8080 }
          # Requests arrive until kube-proxy has learned that the pod terminates.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        # It outlives a restart of the container, so a process that crashes keeps its vote.
        - name: data
          emptyDir: {}
        - name: secret
          secret: { secretName: "orders" }
