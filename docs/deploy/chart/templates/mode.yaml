{{- $isDurable := (.Values.persistence).enabled | default false }}
# The other mode would start an empty cluster. Argo CD cannot look up the release, but it applies
# this first, and stops when Kubernetes refuses to change it.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $annotations := dict "argocd.argoproj.io/sync-wave" "-1" }}
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "ConfigMap" "name" (include "quorate-0.10.mode" .) "annotations" $annotations "keep" $isDurable) | nindent 2 }}
immutable: true
data:
  persistence: {{ quote $isDurable }}
