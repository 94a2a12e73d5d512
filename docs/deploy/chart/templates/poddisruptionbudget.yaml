{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorate.metadata" (dict "root" .) | nindent 2 }}
spec:
  # Node drains evict one pod at a time.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
{{- end }}
