{{- $name := include "raftkv.name" . -}}
{{- /* The alerts tell clusters apart by their job, so it must differ between namespaces. */ -}}
{{- $job := printf "%s/%s" .Release.Namespace $name -}}
{{- $labels := merge (dict) .Values.monitoring.labels (include "raftkv.labels" . | fromYaml) -}}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
  endpoints:
    # Only the headless Service has this port. It also lists the members that are not ready.
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ quote $job }}}
        # The address changes with each new pod, which would reset pending alerts.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
{{- if not .Values.monitoring.serviceMonitor }}
  {{- fail "monitoring.prometheusRule is true, but its alerts select the targets of the ServiceMonitor: set monitoring.serviceMonitor=true" }}
{{- end }}
{{- $alerts := .Files.Get "files/alerts.yml" | replace `job=~".*raftkv.*"` (printf "job=%q" $job) | fromYaml }}
{{- range $alerts.groups }}
  {{- range .rules }}
    {{- /* Aggregations drop the namespace, by which Alertmanager often routes. */}}
    {{- $_ := mergeOverwrite .labels (dict "namespace" $.Release.Namespace) $.Values.monitoring.alertLabels }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
