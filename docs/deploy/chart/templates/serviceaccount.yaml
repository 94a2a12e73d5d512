{{- if .Values.serviceAccount.create }}
# The last pod of an uninstall needs the account, the role and the binding to record its stop.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "ServiceAccount" "name" (include "quorate.serviceAccountName" .) "keep" true "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: {{ .Values.serviceAccount.automount }}
{{- end }}
