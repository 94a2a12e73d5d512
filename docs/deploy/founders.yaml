# The founders of the service of docs/service.md, on Kubernetes. The first start:
#
#   umask 077
#   for name in secret client-secret admin.password; do openssl rand -hex 32 > $name; done
#   kubectl create secret generic orders --from-file={secret,client-secret,admin.password}
#   kubectl apply -f founders.yaml
#   kubectl exec orders-0 -- quorate init --data /data  # once that pod runs; it is not ready yet
#
# A change to this file restarts no pod. After you apply it, run `update-founders.sh orders`.
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  clusterIP: None # gives each pod a DNS name, such as orders-0.orders
  # Pods must resolve each other before any of them is ready, or the bootstrap deadlocks.
  publishNotReadyAddresses: true
  selector: { app: orders }
  ports: [{ name: members, port: 7001 }]
---
apiVersion: v1
kind: Service
metadata:
  # The Service above includes pods that are not ready, so application traffic uses this one.
  name: orders-http
spec:
  selector: { service: orders }
  ports: [{ name: http, port: 80, targetPort: 8000 }] # your application's port
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
spec:
  # Updates and node drains evict one pod at a time. With five founders, this can be 2.
  # Do not set unhealthyPodEvictionPolicy to AlwaysAllow: a pod that is not ready may still vote.
  maxUnavailable: 1
  selector:
    matchLabels: { app: orders }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  serviceName: orders
  replicas: 3
  # OrderedReady would wait for the first pod, which needs the others to bootstrap.
  podManagementPolicy: Parallel
  # RollingUpdate ignores the PodDisruptionBudget, and stops a founder while another is down.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null # removes the default from an existing StatefulSet
  selector:
    matchLabels: { app: orders }
  template:
    metadata:
      labels: { app: orders, service: orders }
    spec:
      # The hook below, and then a shutdown (docs/jobs.md, "The time of a shutdown"). Add the
      # longest `Schedule::notice` once for each founder: with 10 minutes, this must be 1920.
      terminationGracePeriodSeconds: 120
      affinity:
        # Two voters on one machine would fail together. A topology spread constraint would allow
        # that when machines are scarce, whereas this leaves the extra pod pending.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: orders }
      # A new volume belongs to root, and fsGroup makes it writable.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: orders
          image: orders:1
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          args:
            - 0.0.0.0:7001
            - /data
            - orders-0.orders:7001,orders-1.orders:7001,orders-2.orders:7001
          env:
            - { name: SECRET_FILE, value: /secret/secret }
            - { name: CLIENT_SECRET_FILE, value: /secret/client-secret }
            - { name: ADMIN_PASSWORD_FILE, value: /secret/admin.password }
            - { name: HTTP, value: "0.0.0.0:8000" }
            # The kubelet must reach this port. Do not publish it, because it also serves may_stop.
            - { name: PROBES, value: "0.0.0.0:8080" }
          ports: [{ containerPort: 7001 }, { containerPort: 8080 }]
          # This route answers with `Health::ready`, so the budget notices a voter that falls behind.
          readinessProbe:
            httpGet: { path: /quorum, port: 8080 }
            periodSeconds: 2
            timeoutSeconds: 3
          # Six failures are allowed, so that a short disk stall causes no restart.
          livenessProbe:
            httpGet: { path: /alive, port: 8080 }
            timeoutSeconds: 3
            failureThreshold: 6
          lifecycle:
            # Waits until the cluster has a quorum without this pod. A hook cannot refuse, so the
            # pod stops after 75 s in any case. If the image lacks curl, call may_stop in the
            # SIGTERM handler. Add the longest `Schedule::notice` to both numbers, once for each
            # other founder: with 10 minutes, they must be 1275.
            preStop:
              exec:
                command: [curl, -sf, --retry, "75", --retry-delay, "1", --retry-max-time, "75",
                          -X, POST, "http://127.0.0.1:8080/may_stop"]
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: secret
          secret: { secretName: orders }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 2Gi }
