{{/* off, prepared (certificates, but http) or on. */}}
{{- define "raftkv.peerTLS" -}}
{{- with .Values.tls.peer }}{{ if not .secretName }}off{{ else if .prepareOnly }}prepared{{ else }}on{{ end }}{{ end -}}
{{- end }}

{{/* What the ConfigMap NAME-members records about a revision, so that the next one can compare itself with it. */}}
{{- define "raftkv.record" -}}
{{- $storage := printf "storage.size=%s, storage.className=%s" .Values.storage.size .Values.storage.className -}}
initialCluster: {{ include "raftkv.initialCluster" . | quote }}
members: {{ int .Values.members | quote }}
clusterDomain: {{ quote .Values.clusterDomain }}
peerTLS: {{ include "raftkv.peerTLS" . | quote }}
clientTLS: {{ toJson .Values.tls.client | quote }}
storage: {{ quote $storage }}
maintenance: {{ quote .Values.maintenance }}
job: {{ include "raftkv.joinJob" . }}
# A rollback cannot change these.
layout: {{ printf "%s between members, %s, maintenance=%t" (include "raftkv.peerScheme" .) $storage .Values.maintenance | quote }}
{{- end }}

{{- define "raftkv.podTemplateHash" -}}
{{ (include (print .Template.BasePath "/statefulset.yaml") . | fromYaml).spec.template | toJson | sha256sum }}
{{- end }}

{{/* The Job of this revision in members.yaml. It needs a new name each time, because a Job runs only once. */}}
{{- define "raftkv.joinJob" -}}
{{ include "raftkv.name" . }}-join-{{ list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 5 }}
{{- end }}

{{/*
The state of the release before this revision, as YAML. Under `helm template`, nothing seems to be installed.

  record       the data of the ConfigMap NAME-members, which outlasts the release like the volumes
  statefulSet  whether the StatefulSet exists
  founded      whether the ConfigMap NAME-founded exists
  running      whether the members should be serving
  rolling      whether some pods still have an earlier template
  joined       whether the last revision's Job has added all members
*/}}
{{- define "raftkv.installed" -}}
{{- $name := include "raftkv.name" . -}}
{{- $record := (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" $name)).data | default dict -}}
{{- $founded := not (empty (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-founded" $name))) -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $job := and $record (lookup "batch/v1" "Job" .Release.Namespace $record.job) -}}
record: {{ toJson $record }}
statefulSet: {{ not (empty $set) }}
founded: {{ $founded }}
running: {{ and (or $founded (gt (dig "status" "readyReplicas" 0 $set) 0)) (eq (get $record "maintenance") "false") }}
rolling: {{ lt (dig "status" "updatedReplicas" 0 $set) (min (dig "spec" "replicas" 0 $set) (dig "status" "replicas" 0 $set)) }}
joined: {{ gt (dig "status" "succeeded" 0 $job) 0 }}
{{- end }}

{{/* Refuses changes that the members on the volumes could not follow. A rollback does not run this: see hooks.yaml. */}}
{{- define "raftkv.checkChange" -}}
{{- $installed := include "raftkv.installed" . | fromYaml -}}
{{- $new := include "raftkv.record" . | fromYaml -}}
{{- $encrypted := and .Values.tls.client.secretName (eq $new.peerTLS "on") -}}
{{- if and .Release.IsInstall (not $installed.record) (not $encrypted) (not .Values.allowPlaintext) -}}
  {{- fail "a port has no TLS, so any pod could read and change all data: set tls.client.secretName and tls.peer.secretName as in \"Install\" in docs/helm.md, or set allowPlaintext=true" -}}
{{- end -}}
{{- with $old := $installed.record -}}
  {{- $resizes := ne $old.members $new.members -}}
  {{- $movesPeers := ne $old.peerTLS $new.peerTLS -}}
  {{- $anew := "To discard the data instead, follow \"Uninstall and install again\" or \"Restore\" in docs/helm.md" -}}
  {{- if ne $old.clusterDomain $new.clusterDomain -}}
    {{- fail (printf "the members have clusterDomain=%s, which cannot change: keep it. %s" $old.clusterDomain $anew) -}}
  {{- end -}}
  {{- if and (or $resizes $movesPeers) $.Release.IsInstall -}}
    {{- fail (printf "the kept volumes have members=%s and peer TLS %s: install with these values, and then upgrade. %s" $old.members $old.peerTLS $anew) -}}
  {{- end -}}
  {{- if and (or $resizes $movesPeers) (or (not $installed.running) $.Values.maintenance) -}}
    {{- fail (printf "only a running cluster can change members=%s or peer TLS %s: keep them until it runs. %s" $old.members $old.peerTLS $anew) -}}
  {{- end -}}
  {{- if and $movesPeers (not (has "prepared" (list $old.peerTLS $new.peerTLS))) -}}
    {{- fail (printf "peer TLS is %s, and changing that takes two upgrades: first set tls.peer.secretName with tls.peer.prepareOnly=true" $old.peerTLS) -}}
  {{- end -}}
  {{- if and $resizes (or $movesPeers (ne $old.clientTLS $new.clientTLS)) -}}
    {{- fail "this upgrade changes both members and tls: change one at a time" -}}
  {{- end -}}
  {{- if and $installed.statefulSet (ne $old.storage $new.storage) -}}
    {{- fail (printf "the StatefulSet has %s, which Kubernetes cannot change: keep them, or follow \"Grow the volumes\" in docs/helm.md" $old.storage) -}}
  {{- end -}}
  {{- if and $installed.running $installed.rolling (not $.Values.skipHealthCheck) (not $.Values.maintenance) -}}
    {{- fail "the last rollout has not finished, and a second one could stop two members at once: wait for `kubectl rollout status`. If it is stuck, use `helm rollback`, or add --set skipHealthCheck=true" -}}
  {{- end -}}
{{- end -}}
{{- end }}
