{{/* Fails on the mistakes that concern several values, which the schema cannot express. */}}
{{- define "quorate-0.10.check" -}}
{{- include "quorate-0.10.checkMetadata" . }}
{{- include "quorate-0.10.checkContainers" . }}
{{- include "quorate-0.10.checkMode" . }}
{{- if (.Values.persistence).enabled }}
{{- include "quorate-0.10.checkFounders" . }}
{{- else }}
{{- include "quorate-0.10.checkStartupProbe" . }}
{{- end }}
{{- include "quorate-0.10.checkDataVolume" . }}
{{- $names := dict }}
{{- range $name, $port := .Values.ports }}
{{- with get $names (toString $port) }}
{{- fail (printf "ports.%s and ports.%s are both %v: each must have a port of its own" . $name $port) }}
{{- end }}
{{- $_ := set $names (toString $port) $name }}
{{- end }}
{{- if ge (int .Values.shutdownDelaySeconds) (int .Values.terminationGracePeriodSeconds) }}
{{- fail (printf "shutdownDelaySeconds is %v: it must be less than terminationGracePeriodSeconds (%v), or every stop is a kill" .Values.shutdownDelaySeconds .Values.terminationGracePeriodSeconds) }}
{{- end }}
{{- range $name, $port := omit .Values.ports "http" "members" "probes" }}
{{- if eq (int $port) (int $.Values.service.port) }}
{{- fail (printf "ports.%s and service.port are both %v: the Service needs a port for each" $name $port) }}
{{- end }}
{{- end }}
{{- if and .Values.rbac.create (eq (include "quorate.serviceAccountName" .) "default") }}
{{- fail "serviceAccount.name must not be \"default\", or every pod of the namespace could write the Lease" }}
{{- end }}
{{- if .Values.secret.value }}
{{- if lt (len .Values.secret.value) 32 }}
{{- fail (printf "secret.value has %d characters, and needs at least 32: use `openssl rand -hex 32`" (len .Values.secret.value)) }}
{{- end }}
{{- range $purpose, $key := .Values.secret.keys }}
{{- if and $key (ne $key $.Values.secret.keys.members) }}
{{- fail (printf "secret.keys.%s is %q, but the Secret from secret.value has only the key of the members: create a Secret with all keys, set secret.name, and clear secret.value" $purpose $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- range .Values.env }}
{{- /* A later entry would replace the chart's, and could turn off the secret or select another Lease. */}}
{{- if regexMatch "^(LEASE|DATA|POD_IP|CLUSTER_NAME|RECOVER_AFTER_SECONDS|OUTLAST_OUTAGE_SECONDS|SECRET_FILE)$" (toString .name) | or (and ($.Values.persistence).enabled (eq (toString .name) "FOUNDERS")) }}
{{- fail (printf "env must not have %s, which the chart sets: use the values under `cluster` and `secret`" .name) }}
{{- end }}
{{- end }}
{{- /* Unlike the selector, this fails before any object has changed. Only Helm can look it up. */}}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (include "quorate.fullname" .) }}
{{- range .spec.template.spec.containers }}
{{- range .env }}
{{- if and (eq .name "LEASE") .value (ne (toString .value) (include "quorate.leaseName" $)) }}
{{- fail (printf "the pods use the Lease %q, and pods with %q would form a second cluster: set cluster.lease to the former" .value (include "quorate.leaseName" $)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Kubernetes would refuse only the autoscaler, and reset the Deployment to one replica. */}}
{{- with .Values.autoscaling }}
{{- if and .enabled (gt (int .maxReplicas) 64) }}
{{- fail (printf "autoscaling.maxReplicas is %v: it must be at most 64, the most members of a cluster" .maxReplicas) }}
{{- end }}
{{- if and .enabled (gt (int .minReplicas) (int .maxReplicas)) }}
{{- fail (printf "autoscaling.minReplicas is %v: it must be at most autoscaling.maxReplicas (%v)" .minReplicas .maxReplicas) }}
{{- end }}
{{- end }}
{{- $deadline := .Values.progressDeadlineSeconds | default 600 }}
{{- if ge (int .Values.minReadySeconds) (int $deadline) }}
{{- fail (printf "minReadySeconds is %v: it must be less than progressDeadlineSeconds (%v)" .Values.minReadySeconds $deadline) }}
{{- end }}
{{- with .Values.networkPolicy }}
{{- if and .extraEgress (not (.egress).enabled) }}
{{- fail "networkPolicy.extraEgress needs networkPolicy.egress.enabled, which lets the pods reach each other and their Lease" }}
{{- end }}
{{- if and (.egress).enabled (not .enabled) }}
{{- fail "networkPolicy.egress.enabled needs networkPolicy.enabled, because its rules are part of that policy" }}
{{- end }}
{{- if and .enabled ($.Values.podMonitor).enabled (not (or .probesFrom .extraIngress)) }}
{{- fail "podMonitor is enabled, but networkPolicy.probesFrom is empty: add your Prometheus there" }}
{{- end }}
{{- end }}
{{- if and (.Values.prometheusRule).enabled (not (.Values.podMonitor).enabled) }}
{{- fail "prometheusRule needs podMonitor.enabled, because its alerts select the metrics of that monitor" }}
{{- end }}
{{- range include "quorate-0.10.extraObjects" . | fromYamlArray }}
{{- if and (eq .kind "Lease") (eq (toString (.metadata).name) (include "quorate.leaseName" $)) }}
{{- fail (printf "extraObjects must not have the Lease %q: an uninstall would delete it, and the fencing tokens would start again" .metadata.name) }}
{{- end }}
{{- end }}
{{- include "quorate-0.10.claim" (dict "root" . "kind" "Lease.coordination.k8s.io" "name" (include "quorate.leaseName" .)) }}
{{- end }}

{{/*
Fails if the release has this object already, because Helm would install only one of the two. The
argument has `root`, `kind` and `name`, and for one of `extraObjects` also `isExtra` and `namespace`.
A dependency cannot see the values of the others, but all share the map `.Release`.
*/}}
{{- define "quorate-0.10.claim" -}}
{{- $root := .root }}
{{- $key := printf "quorate/%s/%s/%s" (.namespace | default $root.Release.Namespace) .kind .name }}
{{- $kind := splitList "." .kind | first }}
{{- $claim := dict "chart" $root.Chart.Name "path" $root.Template.BasePath "fullname" (include "quorate.fullname" $root) "isExtra" .isExtra }}
{{- with get $root.Release $key }}
{{- if or .isExtra $claim.isExtra }}
{{- fail (printf "extraObjects must not have the %s %q, which the release has already: give it another name" $kind $.name) }}
{{- else if eq .path $claim.path }}
{{- /* A template may be rendered twice, as for a checksum. */}}
{{- else if eq .fullname $claim.fullname }}
{{- fail (printf "the dependencies %s and %s both name their objects %q: set nameOverride for each, except for one that is installed already, or fullnameOverride if the name of the release contains that nameOverride" .chart $claim.chart .fullname) }}
{{- else }}
{{- $remedies := dict "Lease" "give each its own cluster.lease" "ServiceAccount" "give each its own serviceAccount.name, or set serviceAccount.create to false for one" "Secret" "give each its own secret.name, or clear secret.value for one" }}
{{- fail (printf "the dependencies %s and %s both have the %s %q: %s" .chart $claim.chart $kind $.name (get $remedies $kind | default "set fullnameOverride for the new one")) }}
{{- end }}
{{- end }}
{{- $_ := set $root.Release $key $claim }}
{{- end }}

{{/* Fails if the release has, or has left behind, a cluster of the other mode. */}}
{{- define "quorate-0.10.checkMode" -}}
{{- $isDurable := (.Values.persistence).enabled | default false }}
{{- $mode := include "quorate-0.10.mode" . }}
{{- $recorded := ((lookup "v1" "ConfigMap" .Release.Namespace $mode).data).persistence }}
{{- if and (not $isDurable) (eq (toString $recorded) "true") }}
{{- fail (printf "the data of this release is in volumes, and without them it would start with an empty tree: set persistence.enabled. To give the data up, uninstall the release, and delete its volume claims and the ConfigMap %s" $mode) }}
{{- end }}
{{- if and $isDurable (lookup "apps/v1" "Deployment" .Release.Namespace (include "quorate.fullname" .)) }}
{{- fail "this release runs without persistence, and founders would start a second, empty cluster: unset persistence.enabled, or uninstall the release first" }}
{{- end }}
{{- end }}

{{- define "quorate-0.10.checkFounders" -}}
{{- $name := include "quorate.fullname" . }}
{{- if gt (int .Values.replicaCount) 7 }}
{{- fail (printf "replicaCount is %v: with persistence it is the number of founders, which must be at most 7; set persistence.learners for further pods" .Values.replicaCount) }}
{{- end }}
{{- if .Values.autoscaling.enabled }}
{{- fail "autoscaling.enabled and persistence.enabled exclude each other, because each founder must be made a voter" }}
{{- end }}
{{- if not .Values.podDisruptionBudget.enabled }}
{{- fail "persistence.enabled needs podDisruptionBudget.enabled, which keeps an update from stopping a quorum" }}
{{- end }}
{{- /* Kubernetes appends 11 characters for the label of a revision. */}}
{{- if gt (len $name) 52 }}
{{- fail (printf "the name %q has %d characters: with persistence it must have at most 52; set fullnameOverride" $name (len $name)) }}
{{- end }}
{{- if or (hasKey (.Values.podLabels | default dict) "service") (hasKey (.Values.commonLabels | default dict) "service") }}
{{- fail "podLabels and commonLabels must not have the label \"service\", which the chart sets" }}
{{- end }}
{{- end }}

{{- define "quorate-0.10.checkMetadata" -}}
{{- $own := merge (include "quorate-0.10.identity" . | fromYaml) (include "quorate-0.10.deploymentSelector" . | fromYaml) }}
{{- $labels := dict "podLabels" .Values.podLabels "commonLabels" .Values.commonLabels "podMonitor.labels" (.Values.podMonitor).labels "prometheusRule.labels" (.Values.prometheusRule).labels }}
{{- range $value, $entries := $labels }}
{{- range $key, $_ := $entries }}
{{- if hasKey $own $key }}
{{- fail (printf "%s must not have the label %q, which the chart sets" $value $key) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $value := list "commonAnnotations" "deploymentAnnotations" }}
{{- range $key, $text := get $.Values $value | default dict }}
{{- $isHook := has $key (list "helm.sh/hook" "argocd.argoproj.io/hook") }}
{{- $isForced := and (eq $key "argocd.argoproj.io/sync-options") (contains "Force=true" $text) }}
{{- if or $isHook $isForced }}
{{- fail (printf "%s must not have `%s: %s`: an upgrade would delete the Deployment, and with it the tree" $value $key $text) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate-0.10.checkContainers" -}}
{{- $names := list (include "quorate.fullname" .) }}
{{- range $value := list "initContainers" "sidecars" }}
{{- range $container := get $.Values $value | default list }}
{{- if has .name $names }}
{{- fail (printf "%s has a container %q, but another container of the pod has that name" $value .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- range .volumeMounts }}
{{- if and (eq (toString .name) "data") (not .readOnly) }}
{{- fail (printf "%s: the container %q must mount the volume `data` with readOnly, because it has the member's log; add a volume of its own to `volumes`" $value $container.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Each new process begins its waits again (docs/anchors.md, "Starting"). This applies to any
path, because a program may wait for the cluster before it opens its ports.
*/}}
{{- define "quorate-0.10.checkStartupProbe" -}}
{{- with .Values.startupProbe }}
{{- $needed := 40 }}
{{- with int $.Values.cluster.recoverAfterSeconds }}
{{- $needed = add $needed . }}
{{- with $.Values.cluster.outlastOutageSeconds }}
{{- $needed = add $needed 20 (ceil (mulf . 1.02)) }}
{{- end }}
{{- end }}
{{- /* The first failure can come at the start, so only the gaps between the failures count. */}}
{{- $allowed := mul (.periodSeconds | default 10) (sub (.failureThreshold | default 3) 1) | add (.initialDelaySeconds | default 0) }}
{{- if lt (int $allowed) (int $needed) }}
{{- fail (printf "startupProbe gives up after %d s, but a start can take %d s, so a new cluster might never start: raise its failureThreshold" $allowed $needed) }}
{{- end }}
{{- if include "quorate-0.10.restartsSlowly" . }}
{{- fail (printf "startupProbe.terminationGracePeriodSeconds is %v: it must be at most 10, or a restart can discard the tree" .terminationGracePeriodSeconds) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if this probe's grace period is over half of the 20 s wait for a successor. */}}
{{- define "quorate-0.10.restartsSlowly" -}}
{{- if gt (int .terminationGracePeriodSeconds) 10 }}yes{{ end }}
{{- end }}

{{/* All pods have the same data, so a limit that ends one of them ends them all. */}}
{{- define "quorate-0.10.checkDataVolume" -}}
{{- with .Values.dataVolume }}
{{- $size := include "quorate-0.10.bytes" .sizeLimit | float64 }}
{{- if and .sizeLimit (lt $size (include "quorate-0.10.bytes" "128Mi" | float64)) }}
{{- fail (printf "dataVolume.sizeLimit is %v: it must be at least 128Mi, and fit your tree (docs/deploying.md, \"Sizing\")" .sizeLimit) }}
{{- end }}
{{- if eq (toString .medium) "Memory" }}
{{- if not .sizeLimit }}
{{- fail "dataVolume.medium is Memory, which needs dataVolume.sizeLimit, so that the member refuses writes before the memory runs out" }}
{{- end }}
{{- with (($.Values.resources).limits).memory }}
{{- if le (include "quorate-0.10.bytes" . | float64) $size }}
{{- fail (printf "resources.limits.memory is %v: it must exceed dataVolume.sizeLimit (%v), because the files count as the container's memory" . $.Values.dataVolume.sizeLimit) }}
{{- end }}
{{- end }}
{{- else }}
{{- with get (($.Values.resources).limits | default dict) "ephemeral-storage" }}
{{- /* The volume counts against the sum of the limits of the pod's containers. */}}
{{- $total := include "quorate-0.10.bytes" . }}
{{- range $.Values.sidecars }}
{{- $total = get ((.resources).limits | default dict) "ephemeral-storage" | include "quorate-0.10.bytes" | addf $total }}
{{- end }}
{{- if lt (float64 $total) $size }}
{{- fail (printf "resources.limits.ephemeral-storage is %v: it must be at least dataVolume.sizeLimit (%v), or the pods are evicted before the volume is full" . $.Values.dataVolume.sizeLimit) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Converts a quantity of Kubernetes, such as 2Gi, to a number. */}}
{{- define "quorate-0.10.bytes" -}}
{{- $units := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[a-zA-Z]+$" (toString .) }}
{{- mulf (toString . | trimSuffix $unit | float64) (get $units $unit | default 1) }}
{{- end }}

{{/*
Doubtful values that the chart has always accepted, one in each line. The notes show them, and so
does a comment in the Deployment, because `helm template` and a dependency print no notes.
*/}}
{{- define "quorate-0.10.warnings" -}}
{{- if include "quorate-0.10.restartsSlowly" (.Values.livenessProbe | default dict) }}
WARNING: livenessProbe.terminationGracePeriodSeconds is over 10, so a restart by that probe can discard the tree: remove it.
{{- end }}
{{- end }}
