{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "NetworkPolicy.networking.k8s.io") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorate-0.10.selector" . | nindent 6 }}
  {{- /* Named ports hold for old and new pods during an update, but earlier manifests name none. */}}
  ingress:
    # The members.
    - ports: [{ port: {{ .Values.ports.members }} }, { port: members }]
      from:
        - {{ include "quorate-0.10.memberPeer" . | indent 10 | trim }}
        {{- with .Values.networkPolicy.membersFrom }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- /* A rule with an empty list of sources would admit all. */}}
    {{- with .Values.networkPolicy.probesFrom }}
    # The probes and the metrics. A pod's own node is always admitted.
    - ports: [{ port: {{ $.Values.ports.probes }} }, { port: probes }]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    # The application.
    {{- range $name, $port := omit .Values.ports "members" "probes" }}
    - ports: [{ port: {{ $port }} }, { port: {{ $name | quote }} }]
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- if (.Values.networkPolicy.egress).enabled }}
  policyTypes: [Ingress, Egress]
  egress:
    # The members.
    - ports: [{ port: {{ .Values.ports.members }} }, { port: members }]
      to:
        - {{ include "quorate-0.10.memberPeer" . | indent 10 | trim }}
    # The API server, which has the Lease. No selector can name it.
    - ports:
        {{- range .Values.networkPolicy.egress.apiServerPorts | default (list 443 6443) }}
        - { port: {{ . }} }
        {{- end }}
    # DNS.
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
    {{- with .Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- end }}
{{- end }}
