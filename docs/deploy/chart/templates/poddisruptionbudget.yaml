{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "PodDisruptionBudget.policy") | nindent 2 }}
spec:
  # Node drains evict one pod at a time.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- if (.Values.persistence).enabled }}
      app: {{ include "quorate.fullname" . | quote }} # only the founders
      {{- else }}
      {{- include "quorate-0.10.selector" . | nindent 6 }}
      {{- end }}
{{- end }}
