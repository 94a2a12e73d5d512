# Further instances beside those of founders.yaml. They need neither stable names nor disks.
# An ordinary rollout can update them, except while you replace founders, when one may hold a vote.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-web
spec:
  replicas: 4
  selector:
    matchLabels: { app: orders-web }
  template:
    metadata:
      labels: { app: orders-web, service: orders }
    spec:
      # The patience of `leave`, and a shutdown (docs/jobs.md, "The time of a shutdown").
      # Add the longest `Schedule::notice`: with 10 minutes, this must be 675.
      terminationGracePeriodSeconds: 75
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: orders
          image: orders:1
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          # With `leave`, the example calls Builder::leave_on_stop.
          args:
            - 0.0.0.0:7001
            - /data
            - orders-0.orders:7001,orders-1.orders:7001,orders-2.orders:7001
            - leave
          env:
            # For Builder::advertise. The source address is wrong behind a sidecar proxy or NAT.
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: ADVERTISE, value: "$(POD_IP):7001" } # with IPv6: "[$(POD_IP)]:7001"
            - { name: SECRET_FILE, value: /secret/secret }
            - { name: CLIENT_SECRET_FILE, value: /secret/client-secret }
            - { name: ADMIN_PASSWORD_FILE, value: /secret/admin.password }
            - { name: PROBES, value: "0.0.0.0:8080" }
          readinessProbe:
            httpGet: { path: /ready, port: 8080 }
            timeoutSeconds: 3
          livenessProbe:
            httpGet: { path: /alive, port: 8080 }
            timeoutSeconds: 3
            failureThreshold: 6
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: data
          emptyDir: {}
        - name: secret
          secret: { secretName: orders }
