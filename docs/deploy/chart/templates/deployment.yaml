{{- include "quorate-0.9.check" . }}
{{- include "quorate-0.9.warnings" . | replace "\n" "\n# " }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate-0.9.metadata" (dict "root" . "kind" "Deployment.apps" "annotations" .Values.deploymentAnnotations) | nindent 2 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicaCount }}
  {{- end }}
  {{- range $key := list "minReadySeconds" "progressDeadlineSeconds" "revisionHistoryLimit" }}
  {{- /* Zero is a value too. */}}
  {{- if not (kindIs "invalid" (index $.Values $key)) }}
  {{ $key }}: {{ int (index $.Values $key) }}
  {{- end }}
  {{- end }}
  strategy:
    type: {{ .Values.strategy.type }}
    {{- if eq .Values.strategy.type "RollingUpdate" }}
    rollingUpdate:
      {{- toYaml .Values.strategy.rollingUpdate | nindent 6 }}
    {{- end }}
  selector:
    matchLabels:
      {{- include "quorate-0.9.deploymentSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate-0.9.identity" . | nindent 8 }}
        {{- with omit (include "quorate-0.9.deploymentSelector" . | fromYaml) "app" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with mergeOverwrite (dict) (.Values.commonLabels | default dict) .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      # By default, the cluster autoscaler removes no node on which a pod has an emptyDir.
      annotations:
        {{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "data" }}
        {{- merge (dict) .Values.podAnnotations (.Values.commonAnnotations | default dict) $evictable | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ include "quorate.serviceAccountName" . | quote }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "dnsConfig" "hostAliases" }}
      {{- with get $.Values $key }}
      {{ $key }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- range $key := list "priorityClassName" "runtimeClassName" "schedulerName" "dnsPolicy" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ quote . }}
      {{- end }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ toYaml . | indent 10 | trim }}
          {{- if not .labelSelector }}
          labelSelector:
            matchLabels:
              {{- include "quorate-0.9.identity" $ | nindent 14 }}
          {{- if not .matchLabelKeys }}
          matchLabelKeys: [pod-template-hash] # ignores the pods that an update will stop
          {{- end }}
          {{- end }}
        {{- end }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if or .Values.initContainers .Values.sidecars }}
      initContainers:
        {{- with .Values.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- /* An ordinary container would stop with the service, which needs its proxy to hand over. */}}
        {{- range .Values.sidecars }}
        {{- list (set (deepCopy .) "restartPolicy" "Always") | toYaml | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: {{ include "quorate.fullname" . | quote }}
          image: {{ include "quorate-0.9.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- range $key := list "command" "args" "envFrom" "securityContext" "resources" "readinessProbe" }}
          {{- with get $.Values $key }}
          {{ $key }}:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- end }}
          {{- range $key := list "livenessProbe" "startupProbe" }}
          {{- with get $.Values $key }}
          # With a longer grace period, a restart by this probe would give up the tree.
          {{ $key }}:
            {{- include "quorate-0.9.restartingProbe" . | nindent 12 }}
          {{- end }}
          {{- end }}
          env:
            - { name: LEASE, value: {{ include "quorate.leaseName" . | quote }} }
            - { name: DATA, value: /data }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            {{- with .Values.cluster.name }}
            - { name: CLUSTER_NAME, value: {{ quote . }} }
            {{- end }}
            {{- /* YAML reads an unquoted `off` as false. */}}
            - { name: RECOVER_AFTER_SECONDS, value: {{ .Values.cluster.recoverAfterSeconds | default "off" | quote }} }
            - { name: OUTLAST_OUTAGE_SECONDS, value: {{ quote .Values.cluster.outlastOutageSeconds }} }
            {{- range $name, $port := .Values.ports }}
            - { name: PORT_{{ $name | upper | replace "-" "_" }}, value: {{ quote $port }} }
            {{- end }}
            {{- $variables := dict "members" "SECRET_FILE" "accepted" "ACCEPT_SECRET_FILE" "clients" "CLIENT_SECRET_FILE" "adminPassword" "ADMIN_PASSWORD_FILE" }}
            {{- range $purpose, $key := .Values.secret.keys }}
            {{- if $key }}
            - { name: {{ get $variables $purpose }}, value: /secret/{{ $key }} }
            {{- end }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- range $name, $port := .Values.ports }}
            - { name: {{ quote $name }}, containerPort: {{ $port }} }
            {{- end }}
          {{- with .Values.shutdownDelaySeconds }}
          # Requests arrive until kube-proxy has learned that the pod terminates.
          lifecycle:
            preStop:
              sleep: { seconds: {{ . }} }
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /secret, readOnly: true }
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        # It outlives a restart of the container, so a process that crashes keeps its vote.
        - name: data
          {{- $emptyDir := dict }}
          {{- range $key, $value := .Values.dataVolume }}
          {{- if $value }}
          {{- $_ := set $emptyDir $key $value }}
          {{- end }}
          {{- end }}
          emptyDir: {{ toJson $emptyDir }}
        - name: secret
          secret: { secretName: {{ include "quorate.secretName" . | quote }} }
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
