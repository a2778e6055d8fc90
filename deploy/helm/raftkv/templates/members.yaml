# Members read their --initial-cluster here, so a resize restarts none of them. It lasts as long as the volumes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "raftkv.name" . }}-members
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- include "raftkv.record" . | nindent 2 }}
  podTemplate: {{ include "raftkv.podTemplateHash" . | quote }}
{{- if not .Values.maintenance }}
---
# Adds new members, and updates peer URLs. It is not a hook: under --wait, Helm would wait for pods that wait for it.
{{- $command := list "raftctl" "member" "reconcile" (include "raftkv.initialCluster" .) "--timeout=0" }}
{{ include "raftkv.job" (dict "root" . "name" (include "raftkv.joinJob" .) "command" $command) }}
{{- end }}
