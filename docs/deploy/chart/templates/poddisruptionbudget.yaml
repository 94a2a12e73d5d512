{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate-0.9.metadata" (dict "root" . "kind" "PodDisruptionBudget.policy") | nindent 2 }}
spec:
  # Node drains evict one pod at a time.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate-0.9.selector" . | nindent 6 }}
{{- end }}
