# A service with an anchor: no volumes, no stable names, and ordinary updates (docs/anchors.md).
# Replace the image, which stands for the service of docs/service.md, and run:
#
#   kubectl apply -f anchored.yaml
#
# The pods create their Lease, so that an uninstall leaves it alone. If your installed manifest has
# a Lease, first read docs/upgrading.md, "Taking the Lease out of a manifest".
apiVersion: v1
kind: ServiceAccount
metadata:
  name: orders
  # The last pod of an uninstall needs the account, the role and the binding to record its stop.
  annotations: { helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Delete=false }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: orders-anchor
  annotations: { helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Delete=false }
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Without this limit, a pod with a mistyped name would found a second cluster.
    resourceNames: [orders]
    verbs: [get, update, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: orders-anchor
  annotations: { helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: Delete=false }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: orders-anchor }
subjects: [{ kind: ServiceAccount, name: orders }]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: orders
spec:
  podSelector:
    matchLabels: { app: orders }
  ingress:
    # Without a secret, any process that reaches this port can act as a member. Not every network
    # plugin enforces policies, so add a secret too: see SECRET_FILE below.
    - ports: [{ port: 7001 }]
      from: [{ podSelector: { matchLabels: { app: orders } } }]
    # The probes and the metrics, within the namespace. A pod's own node is always admitted. Add
    # the namespace of your Prometheus here.
    - ports: [{ port: 8080 }]
      from: [{ podSelector: {} }]
    # The application. Add its other ports here.
    - ports: [{ port: 8000 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
spec:
  # Node drains evict one pod at a time.
  maxUnavailable: 1
  selector:
    matchLabels: { app: orders }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 3
  # An old pod stops only when a new one has joined, so a bad image or an outage of the anchor
  # costs no voter.
  strategy:
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector:
    matchLabels: { app: orders }
  template:
    metadata:
      labels: { app: orders }
      annotations:
        # By default, the cluster autoscaler removes no node on which a pod has an emptyDir.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: data
    spec:
      serviceAccountName: orders
      # A shutdown (docs/jobs.md, "The time of a shutdown"), and up to 40 s to hand over the vote.
      # Add the longest `Schedule::notice`: with 10 minutes, this must be 690.
      terminationGracePeriodSeconds: 90
      # The loss of a node with two of the three voters pauses all jobs. If you always have three
      # nodes, use DoNotSchedule.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: orders }
          matchLabelKeys: [pod-template-hash] # ignores the pods that an update will stop
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: orders
          image: orders:1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            readOnlyRootFilesystem: true
          # A node under pressure first evicts the pods that exceed their requests, and ignores the
          # budget. Adjust these to your application and its tree (docs/storage.md, "Sizing").
          resources:
            requests: { cpu: 100m, memory: 256Mi, ephemeral-storage: 2Gi }
          env:
            - { name: LEASE, value: orders }
            - { name: DATA, value: /data }
            # For `recover_after`: a lost quorum needs no operator. docs/recovery.md helps to choose
            # this time and the next.
            - { name: RECOVER_AFTER_SECONDS, value: "20" }
            # For `outlast_anchor_outage`: two or more replicas go on for this long without the API
            # server. If all voters are lost at once, new pods also wait for this long.
            - { name: OUTLAST_OUTAGE_SECONDS, value: "300" }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            # To authenticate members, enable this line before the first start, and run:
            #   openssl rand -hex 32 | kubectl create secret generic orders --from-file=secret=/dev/stdin
            # - { name: SECRET_FILE, value: /secret/secret }
          ports: [{ containerPort: 7001 }, { containerPort: 8000 }, { containerPort: 8080 }]
          # A pod that is due to vote is not ready until it does, which paces an update. It then
          # stays ready even without a quorum, because the route answers with `has_been_ready`.
          readinessProbe:
            httpGet: { path: /ready, port: 8080 }
            periodSeconds: 2
            timeoutSeconds: 3
          # Six failures are allowed, so that a short disk stall causes no restart.
          livenessProbe:
            httpGet: { path: /alive, port: 8080 }
            timeoutSeconds: 3
            failureThreshold: 6
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        # It outlives a restart of the container, so a process that crashes keeps its vote.
        - name: data
          emptyDir: {}
        - name: secret
          secret: { secretName: orders, optional: true }
