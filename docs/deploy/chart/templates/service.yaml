apiVersion: v1
kind: Service
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "Service" "name" (include "quorate-0.10.httpService" .) "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "quorate-0.10.selector" . | nindent 4 }}
  # A named target reaches both the old and the new pods while an update changes a port.
  ports:
    - { name: http, port: {{ .Values.service.port }}, targetPort: http }
    {{- range $name, $port := omit .Values.ports "http" "members" "probes" }}
    - { name: {{ $name | quote }}, port: {{ $port }}, targetPort: {{ $name | quote }} }
    {{- end }}
