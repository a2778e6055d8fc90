# For clients. It leads only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftkv.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# Gives each member its DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftkv.name" . }}-peers
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A member becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
