{{- if not (.Values.persistence).enabled }}
{{- include "quorate-0.10.check" . }}
{{- include "quorate-0.10.warnings" . | replace "\n" "\n# " }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "Deployment.apps" "annotations" .Values.deploymentAnnotations) | nindent 2 }}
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
      {{- include "quorate-0.10.deploymentSelector" . | nindent 6 }}
  template:
    {{- include "quorate-0.10.pod" (dict "root" . "role" "anchored") | nindent 4 }}
{{- end }}
