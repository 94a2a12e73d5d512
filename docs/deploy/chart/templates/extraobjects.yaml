{{- range $object := include "quorate-0.10.extraObjects" . | fromYamlArray }}
{{- with (.metadata).name }}
{{- $group := toString $object.apiVersion | regexFind "^.*/" | trimSuffix "/" }}
{{- $kind := list $object.kind $group | compact | join "." }}
{{- include "quorate-0.10.claim" (dict "root" $ "kind" $kind "name" (toString .) "namespace" $object.metadata.namespace "isExtra" true) }}
{{- end }}
---
{{ toYaml . }}
{{- end }}
