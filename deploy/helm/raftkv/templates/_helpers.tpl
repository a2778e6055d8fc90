{{/* The name of all objects. A StatefulSet with more than 52 characters cannot create pods. */}}
{{- define "raftkv.name" -}}
{{- ternary .Release.Name (printf "%s-raftkv" .Release.Name) (contains "raftkv" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "raftkv.selector" -}}
app.kubernetes.io/name: raftkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "raftkv.labels" -}}
{{ include "raftkv.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "raftkv.domain" -}}
{{ include "raftkv.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The scheme of the client port, given tls.client. */}}
{{- define "raftkv.scheme" -}}
{{ if .secretName }}https{{ else }}http{{ end }}
{{- end }}

{{- define "raftkv.peerScheme" -}}
{{ if eq (include "raftkv.peerTLS" .) "on" }}https{{ else }}http{{ end }}
{{- end }}

{{- define "raftkv.initialCluster" -}}
{{- range $ordinal := until (int .Values.members) -}}
{{- $pod := printf "%s-%d" (include "raftkv.name" $) $ordinal -}}
{{ if $ordinal }},{{ end }}{{ $pod }}={{ include "raftkv.peerScheme" $ }}://{{ $pod }}.{{ include "raftkv.domain" $ }}:2380
{{- end -}}
{{- end }}

{{/* What the pods of the members and of the Jobs have in common. */}}
{{- define "raftkv.pod" -}}
automountServiceAccountToken: false
# A Service named raftkv or etcd would set variables that look like settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 2379
  runAsGroup: 2379
  fsGroup: 2379
  # Otherwise every start would make the data readable for the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $.Values $key }}
{{- dict $key . | toYaml | nindent 0 }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "raftkv.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The rules that values.schema.json cannot express, or cannot explain. */}}
{{- define "raftkv.check" -}}
{{- include "raftkv.checkMetadata" . -}}
{{- if not .Values.image.repository -}}
  {{- fail "image.repository is empty: no image is published, so build the Dockerfile, push the image, and name it here" -}}
{{- end -}}
{{- if and (hasPrefix "file:" .Values.backup.url) (not .Values.backup.claimName) -}}
  {{- fail "backup.url is a directory, but backup.claimName is empty: name a ReadWriteMany claim for the archive" -}}
{{- end -}}
{{- if and (regexMatch "^(file:|/backup/)" .Values.restore.from) (not .Values.backup.claimName) -}}
  {{- fail "restore.from is in /backup, but backup.claimName is empty: name the claim that holds the backup" -}}
{{- end -}}
{{- if and (hasPrefix "/" .Values.restore.from) (not .Values.restore.startRevision) -}}
  {{- fail "restore.from is a file, which cannot tell which revisions clients have seen since: add --set restore.startRevision=$(date +%s)0000" -}}
{{- end -}}
{{- if and .Values.tls.peer.prepareOnly (not .Values.tls.peer.secretName) -}}
  {{- fail "tls.peer.prepareOnly is true, but tls.peer.secretName is empty: name the Secret" -}}
{{- end -}}
{{- if and .Values.tls.client.secretName .Values.tls.client.revocationList (not .Values.tls.client.requireCertificates) -}}
  {{- fail "tls.client.revocationList is true, but tls.client.requireCertificates is false, so a revoked client would still be served: give both the same value" -}}
{{- end -}}
{{- include "raftkv.checkAuthorities" . -}}
{{- if and (eq .Values.compaction.mode "revision") (regexMatch "[hms]" (toString .Values.compaction.retention)) -}}
  {{- fail "compaction.retention is a duration, but compaction.mode is revision: give a number of revisions" -}}
{{- end -}}
{{- range .Values.extraArgs -}}
  {{- if hasPrefix "--force-new-cluster" . -}}
    {{- fail "extraArgs has --force-new-cluster, which would split the members into separate clusters: use restore.from instead" -}}
  {{- end -}}
  {{- if regexMatch "^--(name|data-dir|auto-rejoin|initial-cluster.*|.*-urls|auto-compaction-.*)(=|$)" . -}}
    {{- fail (printf "extraArgs has %s, but the chart sets this flag: remove it" .) -}}
  {{- end -}}
{{- end -}}
{{- end }}
