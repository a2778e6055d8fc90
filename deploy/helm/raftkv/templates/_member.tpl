{{/* The flags of a member. None depends on the number of members, so a resize does not change the pod template. */}}
{{- define "raftkv.memberArgs" -}}
{{- $name := include "raftkv.name" . -}}
{{- $host := printf "$(POD_NAME).%s" (include "raftkv.domain" .) -}}
{{- $client := include "raftkv.scheme" .Values.tls.client -}}
{{- $peer := include "raftkv.peerScheme" . -}}
{{- $retention := .Values.compaction.retention -}}
{{- $files := include "raftkv.tlsFiles" .Values.tls | fromYaml -}}
- --name=$(POD_NAME)
# The root of the volume belongs to root, and may hold lost+found.
- --data-dir=/data/raftkv
- --listen-client-urls={{ $client }}://0.0.0.0:2379
- --advertise-client-urls={{ $client }}://{{ $host }}:2379
- --listen-peer-urls={{ $peer }}://0.0.0.0:2380
- --initial-advertise-peer-urls={{ $peer }}://{{ $host }}:2380
# Without TLS, because the kubelet has no client certificate.
- --listen-metrics-urls=http://0.0.0.0:2381
- {{ printf "--initial-cluster-token=%s" (.Values.clusterToken | default (printf "%s.%s" .Release.Namespace $name)) | quote }}
# Also keeps members with empty volumes from founding a cluster while another member may have data.
# It lets pods wait in a resize, where they start before they are added, and stop after they are removed.
- --auto-rejoin=true
- --auto-compaction-mode={{ .Values.compaction.mode }}
- --auto-compaction-retention={{ ternary $retention (int64 $retention) (kindIs "string" $retention) }}
- --quota-backend-bytes={{ int64 .Values.quotaBytes }}
{{- if .Values.tls.client.secretName }}
- --cert-file={{ $files.client.folder }}/tls.crt
- --key-file={{ $files.client.key }}
{{- if .Values.tls.client.requireCertificates }}
- --trusted-ca-file={{ $files.client.folder }}/ca.crt
- --client-cert-auth=true
{{- if .Values.tls.client.revocationList }}
- --client-crl-file={{ $files.client.folder }}/crl.pem
{{- end }}
{{- if .Values.tls.client.perPod }}
# These are the folders of `raftctl cluster`.
- --fail-closed=true
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.tls.peer.secretName }}
- --peer-cert-file={{ $files.peer.folder }}/tls.crt
- --peer-key-file={{ $files.peer.key }}
- --peer-trusted-ca-file={{ $files.peer.folder }}/ca.crt
- --peer-client-cert-auth=true
{{- if .Values.tls.peer.revocationList }}
- --peer-crl-file={{ $files.peer.folder }}/crl.pem
{{- end }}
{{- end }}
{{- if .Values.backup.url }}
- {{ printf "--backup-url=%s" .Values.backup.url | quote }}
- --backup-retention={{ .Values.backup.retention }}
{{- with .Values.backup.recipients }}
- --backup-recipient={{ join "," . }}
{{- end }}
{{- end }}
{{- with .Values.restore.from }}
- {{ printf "--restore-from=%s" . | quote }}
{{- end }}
{{- with .Values.restore.time }}
- {{ printf "--restore-time=%s" . | quote }}
{{- end }}
{{- with .Values.restore.startRevision }}
- --restore-start-revision={{ int64 . }}
{{- end }}
{{- with .Values.restore.token }}
- {{ printf "--restore-token=%s" . | quote }}
{{- end }}
{{- if .Values.restore.identitySecretName }}
- --restore-identity=/restore/identity
{{- end }}
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{/* The variables of a member. The argument is that of raftkv.tlsEnv. */}}
{{- define "raftkv.memberEnv" -}}
{{- with .root -}}
{{- $name := include "raftkv.name" . -}}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  - name: RAFTKV_INITIAL_CLUSTER
    valueFrom:
      configMapKeyRef: {name: {{ $name }}-members, key: initialCluster}
  # Unset, and so `new`, until the cluster has formed (hooks.yaml). It is read at each start of the container.
  - name: RAFTKV_INITIAL_CLUSTER_STATE
    valueFrom:
      configMapKeyRef: {name: {{ $name }}-founded, key: initial-cluster-state, optional: true}
  # RAFTCTL_… is for `kubectl exec`.
  - name: RAFTCTL_ENDPOINTS
    value: {{ include "raftkv.scheme" .Values.tls.client }}://$(POD_NAME).{{ include "raftkv.domain" . }}:2379
  {{- include "raftkv.tlsEnv" $ | nindent 2 }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.backup.secretName }}
envFrom:
  - secretRef:
      name: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}
