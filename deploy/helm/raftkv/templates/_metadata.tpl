{{/* The labels of the members' pods. */}}
{{- define "raftkv.podLabels" -}}
{{ include "raftkv.selector" . }}
{{- with merge (dict) .Values.podLabels .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Selects the pods of hooks and tests. They lack the chart's name, so that no Service or disruption budget selects them. */}}
{{- define "raftkv.jobSelector" -}}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: job
{{- end }}

{{- define "raftkv.jobLabels" -}}
{{ include "raftkv.jobSelector" . }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Refuses labels and variables that would override those of the chart. */}}
{{- define "raftkv.checkMetadata" -}}
{{- range $label := keys .Values.commonLabels .Values.podLabels .Values.monitoring.labels -}}
  {{- if regexMatch "^(app.kubernetes.io/(name|instance|component|managed-by)|helm.sh/chart)$" $label -}}
    {{- fail (printf "the values have the label %s, but the chart sets this label: remove it" $label) -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraEnv -}}
  {{- if regexMatch "^(RAFTKV|ETCD)_FORCE_NEW_CLUSTER$" .name -}}
    {{- fail (printf "extraEnv has %s, which would split the members into separate clusters: use restore.from instead" .name) -}}
  {{- end -}}
  {{- if regexMatch "^(POD_NAME|(RAFTKV|ETCD)_(NAME|DATA_DIR|CONFIG_FILE|AUTO_REJOIN|INITIAL_CLUSTER.*|.*_URLS|AUTO_COMPACTION_.*))$" .name -}}
    {{- fail (printf "extraEnv has %s, which would conflict with the settings of the chart: remove it" .name) -}}
  {{- end -}}
{{- end -}}
{{- end }}
