{{/* The flags of a member. None depends on the number of members, so a resize does not change the pod template. */}}
{{- define "raftkv.memberArgs" -}}
{{- $name := include "raftkv.name" . -}}
{{- $host := printf "$(POD_NAME).%s" (include "raftkv.domain" .) -}}
{{- $client := include "raftkv.scheme" .Values.tls.client -}}
{{- $peer := include "raftkv.peerScheme" . -}}
{{- $retention := .Values.compaction.retention -}}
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
- --cert-file=/tls/client/tls.crt
- --key-file=/tls/client/tls.key
{{- if .Values.tls.client.requireCertificates }}
- --trusted-ca-file=/tls/client/ca.crt
- --client-cert-auth=true
{{- if .Values.tls.client.revocationList }}
- --client-crl-file=/tls/client/crl.pem
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.tls.peer.secretName }}
- --peer-cert-file=/tls/peer/tls.crt
- --peer-key-file=/tls/peer/tls.key
- --peer-trusted-ca-file=/tls/peer/ca.crt
- --peer-client-cert-auth=true
{{- if .Values.tls.peer.revocationList }}
- --peer-crl-file=/tls/peer/crl.pem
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

{{- define "raftkv.memberEnv" -}}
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
  # The rest is for `kubectl exec`.
  - name: RAFTCTL_ENDPOINTS
    value: {{ include "raftkv.scheme" .Values.tls.client }}://$(POD_NAME).{{ include "raftkv.domain" . }}:2379
  {{- include "raftkv.clientTLSEnv" . | nindent 2 }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.backup.secretName }}
envFrom:
  - secretRef:
      name: {{ quote . }}
{{- end }}
{{- end }}

{{/* The variables with which raftctl presents the members' own certificate. */}}
{{- define "raftkv.clientTLSEnv" -}}
{{- if .Values.tls.client.secretName -}}
- {name: RAFTCTL_CACERT, value: /tls/client/ca.crt}
{{- if .Values.tls.client.requireCertificates }}
- {name: RAFTCTL_CERT, value: /tls/client/tls.crt}
- {name: RAFTCTL_KEY, value: /tls/client/tls.key}
{{- end }}
{{- end }}
{{- end }}

{{/* The mounts and the volumes of the Secrets, given `tls` or a part of it. */}}
{{- define "raftkv.tlsMounts" -}}
{{- range $port, $tls := . }}
{{- if $tls.secretName }}
- {name: {{ $port }}-tls, mountPath: /tls/{{ $port }}, readOnly: true}
{{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.tlsVolumes" -}}
{{- range $port, $tls := . }}
{{- if $tls.secretName }}
- name: {{ $port }}-tls
  secret:
    secretName: {{ quote $tls.secretName }}
    # 0440. The files belong to root and the fsGroup.
    defaultMode: 288
{{- end }}
{{- end }}
{{- end }}
