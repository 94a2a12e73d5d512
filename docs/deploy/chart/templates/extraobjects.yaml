{{- range include "quorate.extraObjects" . | fromYamlArray }}
---
{{ toYaml . }}
{{- end }}
