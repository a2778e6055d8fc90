{{- /*
If all volumes are lost, only evidence outside them can show that the cluster is not new. Helm runs these hooks in order:
the Job waits for a quorum, and then the ConfigMap records it. Like the volumes, the ConfigMap outlasts the release.
*/ -}}
{{- $name := include "raftkv.name" . -}}
{{- $tls := .Values.tls.client -}}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-founded" $name)) }}
{{- /* In maintenance there is no quorum to wait for, and the data will come from a snapshot. */}}
{{- if not .Values.maintenance }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-founding
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  template:
    metadata:
      labels:
        {{- include "raftkv.jobLabels" . | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "raftkv.pod" . | nindent 6 }}
      containers:
        - name: wait
          {{- include "raftkv.container" . | nindent 10 }}
          # A namespace with a ResourceQuota admits no pod without these.
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {cpu: 500m, memory: 256Mi}
          command: [raftctl]
          args:
            - endpoint
            - health
            - --endpoints={{ include "raftkv.scheme" $tls }}://{{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
            - --command-timeout=10m
            {{- if $tls.secretName }}
            - --cacert=/tls/client/ca.crt
            {{- if $tls.requireCertificates }}
            - --cert=/tls/client/tls.crt
            - --key=/tls/client/tls.key
            {{- end }}
          volumeMounts:
            - {name: client-tls, mountPath: /tls/client, readOnly: true}
      volumes:
        - name: client-tls
          secret:
            secretName: {{ quote $tls.secretName }}
            defaultMode: 288
      {{- end }}
---
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-founded
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
data:
  initial-cluster-state: existing
{{- end }}
