{{- if and .Values.rbac.create (not (.Values.persistence).enabled) }}
{{- $name := include "quorate.fullname" . }}
{{- $account := include "quorate.serviceAccountName" . }}
{{- $lease := include "quorate.leaseName" . }}
{{- /*
If Kubernetes refuses the Deployment for a change of the Lease, `kubectl apply` and Argo CD still
change the roles. So that the running pods keep their Lease, the first role always allows the
default one, and any other also has a role of its own, which such a change leaves alone.
*/}}
{{- $roles := list (printf "%s-anchor" $name) }}
{{- with include "quorate-0.10.leaseHash" . }}
{{- $roles = printf "%s-anchor-%s" $name . | append $roles }}
{{- end }}
{{- range $index, $role := $roles }}
{{- /* After a change of the account, the old pods need their own binding to admit the new ones. */}}
{{- $binding := eq $account $name | ternary $role (printf "%s-%s" $role $account) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" $ "kind" "Role.rbac.authorization.k8s.io" "name" $role "keep" true) | nindent 2 }}
rules:
  # The pods create their Lease, so that an uninstall leaves it alone.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Without this limit, a pod with a mistyped name would found a second cluster.
    resourceNames: [{{ quote $lease }}]
    verbs: [get, update, create]
  {{- if and (eq $index 0) (ne $lease $name) }}
  # For the running pods, if an upgrade that sets cluster.lease is refused.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ quote $name }}]
    verbs: [get, update]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" $ "kind" "RoleBinding.rbac.authorization.k8s.io" "name" $binding "keep" true) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $role }}
subjects:
  - kind: ServiceAccount
    name: {{ quote $account }}
{{- end }}
{{- end }}
