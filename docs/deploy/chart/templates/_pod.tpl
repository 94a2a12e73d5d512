{{/*
The template of a pod. The argument has `root`, and the `role`: anchored, founder or learner.
*/}}
{{- define "quorate-0.10.pod" -}}
{{- $role := .role }}
{{- $isAnchored := eq $role "anchored" }}
{{- $root := .root }}
{{- with $root -}}
metadata:
  labels:
    {{- $labels := include "quorate-0.10.identity" . | fromYaml }}
    {{- if $isAnchored }}
    {{- $labels = merge $labels (include "quorate-0.10.deploymentSelector" . | fromYaml) }}
    {{- else }}
    {{- $_ := set $labels "service" (include "quorate.fullname" .) }}
    {{- end }}
    {{- if eq $role "learner" }}
    {{- $_ := set $labels "app" (include "quorate-0.10.learners" .) }}
    {{- end }}
    {{- toYaml $labels | nindent 4 }}
    {{- with mergeOverwrite (dict) (.Values.commonLabels | default dict) (.Values.podLabels | default dict) }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  # By default, the cluster autoscaler removes no node on which a pod has an emptyDir.
  annotations:
    {{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "data" }}
    {{- merge (dict) (.Values.podAnnotations | default dict) (.Values.commonAnnotations | default dict) $evictable | toYaml | nindent 4 }}
spec:
  serviceAccountName: {{ include "quorate.serviceAccountName" . | quote }}
  automountServiceAccountToken: {{ or $isAnchored .Values.serviceAccount.automount }}
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
  {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "dnsConfig" "hostAliases" }}
  {{- with get $root.Values $key }}
  {{ $key }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- if and (eq $role "founder") (not .Values.affinity) }}
  # Two voters on one machine would fail together, so a pod that has no machine of its own waits.
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: { app: {{ include "quorate.fullname" . | quote }} }
  {{- end }}
  {{- range $key := list "priorityClassName" "runtimeClassName" "schedulerName" "dnsPolicy" }}
  {{- with get $root.Values $key }}
  {{ $key }}: {{ quote . }}
  {{- end }}
  {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range . }}
    - {{ toYaml . | indent 6 | trim }}
      {{- if not .labelSelector }}
      labelSelector:
        matchLabels:
          {{- include "quorate-0.10.identity" $root | nindent 10 }}
      {{- if and $isAnchored (not .matchLabelKeys) }}
      matchLabelKeys: [pod-template-hash] # ignores the pods that an update will stop
      {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- with .Values.podSecurityContext }}
  securityContext:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if or .Values.initContainers .Values.sidecars }}
  initContainers:
    {{- with .Values.initContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- /* An ordinary container would stop with the service, which needs its proxy to hand over. */}}
    {{- range .Values.sidecars }}
    {{- list (set (deepCopy .) "restartPolicy" "Always") | toYaml | nindent 4 }}
    {{- end }}
  {{- end }}
  containers:
    - name: {{ include "quorate.fullname" . | quote }}
      image: {{ include "quorate-0.10.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      {{- range $key := list "command" "args" "envFrom" "securityContext" "resources" }}
      {{- with get $root.Values $key }}
      {{ $key }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if not (or $isAnchored .Values.command .Values.args) }}
      args: ["$(LISTEN)", "$(DATA)", "$(FOUNDERS)"{{ if eq $role "learner" }}, leave{{ end }}]
      {{- end }}
      {{- /* The budget must notice a founder that has fallen behind, which only /quorum reports. */}}
      {{- $ready := ternary "/quorum" "/ready" (eq $role "founder") }}
      readinessProbe:
        {{- include "quorate-0.10.probe" (dict "probe" .Values.readinessProbe "default" "/ready" "path" $ready) | nindent 8 }}
      {{- range $key := list "livenessProbe" "startupProbe" }}
      {{- with get $root.Values $key }}
      {{- $probe := . }}
      {{- if eq $key "livenessProbe" }}
      {{- $probe = include "quorate-0.10.probe" (dict "probe" . "default" "/alive" "path" "/alive") | fromYaml }}
      {{- end }}
      {{- if $isAnchored }}
      # With a longer grace period, a restart by this probe would give up the tree.
      {{- $probe = include "quorate-0.10.restartingProbe" $probe | fromYaml }}
      {{- end }}
      {{ $key }}:
        {{- toYaml $probe | nindent 8 }}
      {{- end }}
      {{- end }}
      env:
        {{- if $isAnchored }}
        - { name: LEASE, value: {{ include "quorate.leaseName" . | quote }} }
        {{- end }}
        - { name: DATA, value: /data }
        - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
        {{- with .Values.cluster.name }}
        - { name: CLUSTER_NAME, value: {{ quote . }} }
        {{- end }}
        {{- if $isAnchored }}
        {{- /* YAML reads an unquoted `off` as false. */}}
        - { name: RECOVER_AFTER_SECONDS, value: {{ .Values.cluster.recoverAfterSeconds | default "off" | quote }} }
        - { name: OUTLAST_OUTAGE_SECONDS, value: {{ quote .Values.cluster.outlastOutageSeconds }} }
        {{- else }}
        - { name: LISTEN, value: "0.0.0.0:{{ .Values.ports.members }}" }
        - { name: FOUNDERS, value: {{ include "quorate-0.10.founders" . | quote }} }
        {{- end }}
        {{- if eq $role "learner" }}
        - { name: LEAVE_ON_STOP, value: "yes" }
        # The source address of its connections is wrong behind a sidecar proxy or NAT.
        - { name: ADVERTISE, value: "$(POD_IP):{{ .Values.ports.members }}" }
        {{- end }}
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
        {{- toYaml . | nindent 8 }}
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
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- if ne $role "founder" }}
    # It outlives a restart of the container, so a process that crashes keeps its vote.
    - name: data
      {{- $emptyDir := dict }}
      {{- range $key, $value := .Values.dataVolume }}
      {{- if $value }}
      {{- $_ := set $emptyDir $key $value }}
      {{- end }}
      {{- end }}
      emptyDir: {{ toJson $emptyDir }}
    {{- end }}
    - name: secret
      secret: { secretName: {{ include "quorate.secretName" . | quote }} }
    {{- with .Values.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
