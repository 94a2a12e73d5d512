{{/*
All charts of a release share the names of their templates, and an umbrella chart may have several
versions of this one. A template whose name has no version must therefore never change. Before you
change a released template, give it the new version.
*/}}

{{/*
The name of the objects. Unlike in the chart of `helm create`, it does not include the name of the
chart, which many services share.
*/}}
{{- define "quorate.fullname" -}}
{{- $name := .Release.Name }}
{{- if .Values.fullnameOverride }}
{{- $name = .Values.fullnameOverride }}
{{- else if not (contains .Values.nameOverride .Release.Name) }}
{{- $name = printf "%s-%s" .Release.Name .Values.nameOverride }}
{{- end }}
{{- /* A name that was cut short could be that of another service, and so select its Lease. */}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,61}[a-z0-9])?$" $name) }}
{{- fail (printf "invalid name %q: must be at most 63 lowercase letters, digits and hyphens, start with a letter, and not end with a hyphen; set fullnameOverride" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/*
The selector of the Deployment, which is immutable, and which earlier manifests have too. It has the
name of any other Lease than the default one, so that Kubernetes refuses to change that name. The
new pods would found a cluster beside the running one.
*/}}
{{- define "quorate-0.10.deploymentSelector" -}}
app: {{ include "quorate.fullname" . | quote }}
{{- with include "quorate-0.10.leaseHash" . }}
quorate-lease-cannot-change: {{ quote . }}
{{- end }}
{{- end }}

{{/*
The labels that identify the pods. Other pods of an application often share `app`, and all of an
umbrella chart share the instance. The version of the chart would restart the pods although nothing
has changed.
*/}}
{{- define "quorate-0.10.identity" -}}
app: {{ include "quorate.fullname" . | quote }}
app.kubernetes.io/name: {{ .Values.nameOverride | default (include "quorate.fullname" .) | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/*
Selects both the old and the new pods of an update. If Helm can look up the running Deployment, this
omits each label that one of its pods may lack. It never has the label of the Lease, with which a
refused change of the Lease would deselect the running pods.
*/}}
{{- define "quorate-0.10.selector" -}}
{{- $name := include "quorate.fullname" . }}
{{- if (.Values.persistence).enabled -}}
service: {{ quote $name }}
{{- else }}
{{- $labels := include "quorate-0.10.identity" . | fromYaml }}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace $name }}
{{- $running := list .spec.template.metadata.labels }}
{{- $status := .status | default dict }}
{{- $isObserved := eq (int $status.observedGeneration) (int .metadata.generation) }}
{{- /* The pods that serve during an unfinished rollout are older than the template. */}}
{{- if not (and $isObserved (eq (int $status.updatedReplicas) (int $status.replicas))) }}
{{- with ((lookup "v1" "Service" $.Release.Namespace $name).spec).selector }}
{{- $running = append $running . }}
{{- end }}
{{- end }}
{{- range $present := $running }}
{{- range $key, $value := omit $labels "app" }}
{{- if ne (get $present $key) $value }}
{{- $_ := unset $labels $key }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $labels }}
{{- end }}
{{- end }}

{{/*
The pods with which a member may talk. It has only the labels that no upgrade can change, because an
update hangs unless the old pods reach the new ones. A pod that matches still needs the secret.
*/}}
{{- define "quorate-0.10.memberPeer" -}}
podSelector:
  matchLabels:
  {{- if (.Values.persistence).enabled }}
    service: {{ include "quorate.fullname" . | quote }}
  {{- else }}
    app: {{ include "quorate.fullname" . | quote }}
  matchExpressions: [{ key: pod-template-hash, operator: Exists }]
  {{- end }}
{{- end }}

{{/* The Service for the application's traffic. With founders, the plain name is that of their DNS. */}}
{{- define "quorate-0.10.httpService" -}}
{{- include "quorate.fullname" . }}{{ if (.Values.persistence).enabled }}-http{{ end }}
{{- end }}

{{- define "quorate-0.10.learners" -}}
{{- include "quorate.fullname" . }}-learners
{{- end }}

{{/* The ConfigMap that records whether the release has persistence. */}}
{{- define "quorate-0.10.mode" -}}
{{- include "quorate.fullname" . }}-mode
{{- end }}

{{/* The addresses of the founders, separated by commas. */}}
{{- define "quorate-0.10.founders" -}}
{{- $name := include "quorate.fullname" . }}
{{- range $index := until (int (max 1 .Values.replicaCount)) }}
{{- if $index }},{{ end }}{{ $name }}-{{ $index }}.{{ $name }}:{{ $.Values.ports.members }}
{{- end }}
{{- end }}

{{/*
A `probe` of the values. If it has the chart's `default` route or that of `helm create`, which knows
nothing of the cluster, it gets `path` on the port of the probes.
*/}}
{{- define "quorate-0.10.probe" -}}
{{- $probe := deepCopy .probe }}
{{- with $probe.httpGet }}
{{- if has (printf "%v %v" .port .path) (list "http /" (printf "probes %s" $.default)) }}
{{- $_ := set (set . "port" "probes") "path" $.path }}
{{- end }}
{{- end }}
{{- toYaml $probe }}
{{- end }}

{{/*
The metadata of an object. The argument has `root` and the `kind` with its API group, and optionally
a `name`, further `labels` and `annotations`, and `keep` if an uninstall or an upgrade must leave
the object.
*/}}
{{- define "quorate-0.10.metadata" -}}
{{- $values := .root.Values }}
{{- $name := .name | default (include "quorate.fullname" .root) }}
{{- include "quorate-0.10.claim" (dict "root" .root "kind" .kind "name" $name) }}
{{- $annotations := deepCopy ($values.commonAnnotations | default dict) }}
{{- if .keep }}
{{- $key := "argocd.argoproj.io/sync-options" }}
{{- $options := list "Delete=false,Prune=false" (get $annotations $key) | compact | join "," }}
{{- $_ := set $annotations $key $options }}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" }}
{{- end -}}
name: {{ $name | quote }}
labels:
  {{- include "quorate-0.10.identity" .root | nindent 2 }}
  {{- with merge (dict) (.labels | default dict) ($values.commonLabels | default dict) }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with mergeOverwrite $annotations (.annotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "quorate.serviceAccountName" -}}
{{- if .Values.serviceAccount.create }}
{{- .Values.serviceAccount.name | default (include "quorate.fullname" .) }}
{{- else }}
{{- required "serviceAccount.name must be set if serviceAccount.create is false" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "quorate.leaseName" -}}
{{- .Values.cluster.lease | default (include "quorate.fullname" .) }}
{{- end }}

{{/* It is empty for the default Lease. */}}
{{- define "quorate-0.10.leaseHash" -}}
{{- if ne (include "quorate.leaseName" .) (include "quorate.fullname" .) }}
{{- include "quorate.leaseName" . | sha256sum | trunc 16 }}
{{- end }}
{{- end }}

{{- define "quorate.secretName" -}}
{{- .Values.secret.name | default (include "quorate.fullname" .) }}
{{- end }}

{{- define "quorate-0.10.image" -}}
{{- required "image.repository must be set to the image of your service" .Values.image.repository }}
{{- with include "quorate-0.10.tag" . }}:{{ . }}{{ end }}
{{- with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{- define "quorate-0.10.tag" -}}
{{- $tag := .Values.image.tag }}
{{- if not .Values.image.digest }}
{{- $_ := required "image.tag must be set to a tag of your image, or image.digest to its digest" $tag }}
{{- end }}
{{- /* YAML has lost what was typed: it reads 2.0 as 2, and 0123 as 83. */}}
{{- if kindIs "float64" $tag }}
{{- fail (printf "image.tag was read as the number %v, which may not be what was typed: put the tag in quotes, or pass it with --set-string" $tag) }}
{{- end }}
{{- $tag }}
{{- end }}

{{/*
The liveness or the startup probe. After its failure, the kubelet restarts the container as it
deletes a pod, with the stop hook and SIGTERM, at which the process begins to give up its data. Only
the grace period can differ. With this one, the process is killed 2 s after SIGTERM, long before the
last instance ends its wait for a successor, and so restarts with the tree. The default is here and
not in values.yaml, which `helm upgrade --reuse-values` ignores.
*/}}
{{- define "quorate-0.10.restartingProbe" -}}
{{- merge (deepCopy .) (dict "terminationGracePeriodSeconds" 1) | toYaml }}
{{- end }}

{{/* The value `extraObjects`, as a list in YAML with its templates expanded. */}}
{{- define "quorate-0.10.extraObjects" -}}
{{- $objects := list }}
{{- range $index, $source := .Values.extraObjects }}
{{- if not (kindIs "string" $source) }}
{{- $source = toYaml $source }}
{{- end }}
{{- /* `fromYaml` drops all documents but the first. Text may follow a marker on its line. */}}
{{- range regexSplit `(?m)^(---|\.\.\.)(\s|$)` (tpl $source $) -1 }}
{{- with fromYaml . }}
{{- if not .kind }}
{{- fail (printf "extraObjects[%d] is not a Kubernetes object: %s" $index (.Error | default "it has no kind")) }}
{{- end }}
{{- $objects = append $objects . }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $objects }}
{{- end }}
