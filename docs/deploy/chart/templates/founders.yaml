{{- if (.Values.persistence).enabled }}
{{- $name := include "quorate.fullname" . }}
{{- include "quorate-0.10.check" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "Service") | nindent 2 }}
spec:
  clusterIP: None # gives each founder a DNS name
  # The founders must resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app: {{ quote $name }} }
  ports: [{ name: members, port: {{ .Values.ports.members }} }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" . "kind" "StatefulSet.apps" "annotations" .Values.deploymentAnnotations) | nindent 2 }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ .Values.replicaCount }}
  # OrderedReady would wait for the first pod, which needs the others for a quorum.
  podManagementPolicy: Parallel
  # RollingUpdate ignores the PodDisruptionBudget, and stops a founder while another is down.
  updateStrategy: { type: OnDelete }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: { app: {{ quote $name }} }
  template:
    {{- include "quorate-0.10.pod" (dict "root" . "role" "founder") | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size | default "2Gi" | quote }} }
{{- with .Values.persistence.learners }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorate-0.10.metadata" (dict "root" $ "kind" "Deployment.apps" "name" (include "quorate-0.10.learners" $) "annotations" $.Values.deploymentAnnotations) | nindent 2 }}
spec:
  replicas: {{ . }}
  selector:
    matchLabels: { app: {{ include "quorate-0.10.learners" $ | quote }} }
  template:
    {{- include "quorate-0.10.pod" (dict "root" $ "role" "learner") | nindent 4 }}
{{- end }}
{{- end }}
