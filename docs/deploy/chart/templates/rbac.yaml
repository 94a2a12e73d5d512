{{- if .Values.rbac.create }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "quorate.metadata" (dict "root" . "name" (include "quorate.roleName" .) "keep" true) | nindent 2 }}
rules:
  # The pods create their Lease, so that an uninstall leaves it alone.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Without this limit, a pod with a mistyped name would found a second cluster.
    resourceNames: [{{ include "quorate.leaseName" . | quote }}]
    verbs: [get, update, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "quorate.metadata" (dict "root" . "name" (include "quorate.bindingName" .) "keep" true) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "quorate.roleName" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "quorate.serviceAccountName" . | quote }}
{{- end }}
