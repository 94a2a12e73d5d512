{{- if (.Values.prometheusRule).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "PrometheusRule.monitoring.coreos.com" "labels" .Values.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    {{- /* Without this matcher, the rules of each service would also fire for all others. */}}
    {{- $job := .Values.prometheusRule.job | default (printf "%s/%s" .Release.Namespace (include "quorate.fullname" .)) }}
    {{- $scoped := printf "${1}{job=%q,${3}}" $job }}
    {{- range $path, $_ := .Files.Glob "alerts/*.yaml" }}
    {{- $groups := ($.Files.Get $path | fromYaml).groups }}
    {{- range $groups }}
    {{- range .rules }}
    {{- $_ := regexReplaceAll `(quorate_\w+)(\{([^}]*)\})?` .expr $scoped | replace ",}" "}" | set . "expr" }}
    {{- end }}
    {{- end }}
    {{- toYaml $groups | nindent 4 }}
    {{- end }}
{{- end }}
