{{- /* A random default would differ at each rendering, so Argo CD would replace the secret. */}}
{{- if .Values.secret.value }}
# It is kept, so that an upgrade that omits the value does not take it from a running cluster.
apiVersion: v1
kind: Secret
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "Secret" "name" (include "quorate.secretName" .) "keep" true) | nindent 2 }}
# With another value, no new or restarted pod could reach the running ones.
immutable: true
data:
  {{ .Values.secret.keys.members | quote }}: {{ .Values.secret.value | b64enc | quote }}
{{- end }}
