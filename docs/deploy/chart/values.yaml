# The values of a service that uses `quorate_anchors::pod_builder` (docs/anchors.md) or, with
# `persistence`, founders (docs/deploying.md).

# One replica works, and two or more survive the loss of a pod. With `persistence`, this is the
# number of founders, of which three survive the loss of one.
replicaCount: 3

# Founders with volumes, in place of pods with an anchor. A release cannot change its mode.
persistence:
  enabled: false
  # The volume of each founder. Kubernetes does not let an upgrade change these two.
  size: 2Gi
  storageClass: ""
  # Further pods, which have no volume and no vote.
  learners: 0

# The repository is required, and so is the tag or the digest.
image:
  repository: ""
  # Always put it in quotes: YAML reads 2.0 as 2.
  tag: ""
  # Such as "sha256:" and 64 hexadecimal digits. It takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# These replace the entry point of the image, and its arguments.
command: []
args: []

# All objects have the name of the release, or `RELEASE-NAME` with `nameOverride: NAME`, or
# `fullnameOverride`. A new name means a new cluster: see README.md, "Names and ports". In an
# umbrella chart, give each service a `nameOverride` before you install it.
nameOverride: ""
fullnameOverride: ""

# For all objects except `extraObjects`, and for the pods.
commonLabels: {}
commonAnnotations: {}
deploymentAnnotations: {}

# Each port reaches the program as a variable, such as PORT_HTTP, which `quorate_anchors::listen`
# reads. You can add further ports. Like `http`, they are open to all, and part of the Service.
ports:
  http: 8000
  # The probes and the metrics. They have no authentication.
  probes: 8080
  # Other members, and remote clients such as the command line.
  members: 7001

cluster:
  # Replaces the name that the program passes to `pod_builder`. Never change it once pods run.
  name: ""
  # The name of the Lease. By default that of the other objects. An upgrade that changes it is refused,
  # because the new pods would form a second cluster.
  lease: ""
  # A cluster that has lost its quorum recovers by itself after this time, and may lose data. From 20
  # to 3600, or "off" to wait for a rescue. docs/anchors.md helps to choose this time and the next.
  recoverAfterSeconds: 20
  # Two or more replicas go on for this long without the API server. In return, if all voters are
  # lost at once, no new pod is ready for longer than this, so the whole service is down
  # (docs/anchors.md, "The price"). From 0 to 3600.
  outlastOutageSeconds: 60

# The secret authenticates and encrypts the connections of members. No pod starts without it.
secret:
  # The name of the Secret. By default that of the other objects.
  name: ""
  # If this is set, the chart creates an immutable Secret with it, which outlives the release. Use
  # the output of `openssl rand -hex 32`. Otherwise, create the Secret yourself.
  value: ""
  # The keys in the Secret. Only the first is required.
  keys:
    members: secret
    # A second secret of the members, during a rotation.
    accepted: ""
    # The secret of remote clients.
    clients: ""
    # The password of the superuser `admin`.
    adminPassword: ""

# A terminating pod goes on serving for this long before it gets SIGTERM, because kube-proxy and
# ingress controllers learn of its end late. The default covers a lag of 2 s more than twice. A cloud
# load balancer that targets pods can need longer. Add any increase to the next value.
shutdownDelaySeconds: 5
# That delay, 3 s for requests, a shutdown (docs/jobs.md, "The time of a shutdown"), and 40 s to hand
# over the vote. Add the longest `Schedule::notice`: with 10 minutes, this must be 690.
terminationGracePeriodSeconds: 90

# Further variables of the container, as in a pod's specification.
env: []
envFrom: []

serviceAccount:
  create: true
  # The default for other pods of this account. These pods always get the token, for the Lease.
  automount: true
  annotations: {}
  # By default that of the other objects. It is required if `create` is false. After a change, the
  # former account and its RoleBinding stay for the old pods: delete them once those are gone.
  name: ""
# The role for the Lease, and its binding.
rbac:
  create: true

podAnnotations: {}
podLabels: {}

# These two meet the Pod Security level `restricted`.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
  readOnlyRootFilesystem: true

# It leads to `ports.http`.
service:
  type: ClusterIP
  port: 80
  annotations: {}
  loadBalancerSourceRanges: []

ingress:
  enabled: false
  className: ""
  annotations: {}
  hosts:
    - host: chart-example.local
      paths:
        - path: /
          pathType: ImplementationSpecific
  tls: []

# A route of the Gateway API. Each rule leads to the Service.
httpRoute:
  enabled: false
  annotations: {}
  parentRefs:
    - name: gateway
      sectionName: http
  hostnames:
    - chart-example.local
  rules:
    - matches:
        - path:
            type: PathPrefix
            value: /

networkPolicy:
  enabled: true
  # The sources that may reach `ports.probes`. The default is the namespace, and a pod's own node is
  # always admitted. Add the namespace of your Prometheus.
  probesFrom:
    - podSelector: {}
  # The sources other than these pods that may reach `ports.members`, such as remote clients.
  membersFrom: []
  # Further rules, as in a NetworkPolicy.
  extraIngress: []
  # Enable this if the namespace denies egress by default. The pods may then reach each other, DNS,
  # any address at the ports of the API server, and `extraEgress`, but nothing else.
  egress:
    enabled: false
    # The ports that `kubectl get endpointslice kubernetes --namespace default` shows.
    apiServerPorts: [443, 6443]
  extraEgress: []

# These two need the Prometheus Operator, which often selects them by a label such as `release`.
# Add the namespace of your Prometheus to `networkPolicy.probesFrom`.
podMonitor:
  enabled: false
  labels: {}
  interval: ""
  scrapeTimeout: ""
  relabelings: []
  metricRelabelings: []
# quorate's alerts (docs/observing.md), for the pods of `podMonitor`.
prometheusRule:
  enabled: false
  labels: {}
  # The label `job` of the metrics, if you relabel it. By default NAMESPACE/NAME.
  job: ""

# Node drains evict one pod at a time.
podDisruptionBudget:
  enabled: true

# A node under pressure first evicts the pods that exceed their requests, and ignores the budget.
# Adjust these to your application and its tree (docs/deploying.md, "Sizing").
resources:
  requests:
    cpu: 100m
    memory: 256Mi
    ephemeral-storage: 2Gi

# Six failures are allowed, so that a short disk stall causes no restart. The chart gives this probe
# and `startupProbe` a `terminationGracePeriodSeconds` of 1, so that a restart keeps the tree.
livenessProbe:
  httpGet:
    path: /alive
    port: probes
  timeoutSeconds: 3
  failureThreshold: 6
# A pod that is due to vote is not ready until it does, which paces an update. It then stays ready
# even without a quorum.
readinessProbe:
  httpGet:
    path: /ready
    port: probes
  periodSeconds: 2
  timeoutSeconds: 3
# For a program that is slow to open its ports. It must allow for the longest start of a cluster
# (docs/anchors.md, "Starting").
startupProbe: {}

# Turning this on resets a running Deployment to one replica, until the autoscaler raises that.
autoscaling:
  enabled: false
  minReplicas: 2
  maxReplicas: 10
  targetCPUUtilizationPercentage: 80
  # targetMemoryUtilizationPercentage: 80
  behavior: {}

# An old pod stops only when a new one has joined, so a bad image or an outage of the anchor costs no
# voter. The type `Recreate` starts an empty tree at each update.
strategy:
  type: RollingUpdate
  rollingUpdate:
    maxSurge: 1
    maxUnavailable: 0
# As in a Deployment. With null, the defaults of Kubernetes apply.
minReadySeconds: null
progressDeadlineSeconds: null
revisionHistoryLimit: null

# The emptyDir with the member's data.
dataVolume:
  # At least 128Mi. Kubernetes evicts a pod that exceeds it on a disk, and all pods have the same
  # data, so leave ample room (docs/deploying.md, "Sizing").
  sizeLimit: ""
  # "Memory" needs a `sizeLimit`. Add that to the memory in `resources`.
  medium: ""

# Containers that run to their end before the service starts.
initContainers: []
# Containers that run beside the service. They become init containers with `restartPolicy: Always`,
# which start before the service and stop after it, so that a proxy outlives the handover.
sidecars: []

# Further volumes and mounts. The names `data` and `secret` are taken.
volumes: []
volumeMounts: []

nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
runtimeClassName: ""
schedulerName: ""
dnsPolicy: ""
dnsConfig: {}
hostAliases: []
# The loss of a node with two of the three voters pauses all jobs. If you always have three nodes,
# use DoNotSchedule. An entry without a `labelSelector` selects the pods of one revision.
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway

# Further objects, as maps or as text. Helm expands the templates in them. They cannot replace an
# object of the chart.
extraObjects: []
