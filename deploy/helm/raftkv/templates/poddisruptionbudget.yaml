apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  # Also for five members, which then survive a failure during `kubectl drain`.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
