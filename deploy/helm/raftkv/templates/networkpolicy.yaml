{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
  # Members may connect anywhere, because they need DNS and the archive.
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.selector" . | nindent 14 }}
      ports: [{port: 2379}, {port: 2380}, {port: 2381}]
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftkv.jobSelector" . | nindent 14 }}
      ports: [{port: 2379}, {port: 2381}]
    {{- /* A rule with an empty list would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: 2379}]
    {{- end }}
    {{- with .Values.networkPolicy.metrics }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports: [{port: 2381}]
    {{- end }}
{{- end }}
