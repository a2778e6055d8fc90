{{- /*
Helm runs the hooks of an event by weight, and stops at the first failure. A rollback runs the hooks that were stored with
its target revision, so those must hold whatever is installed by then.

A StatefulSet knows nothing of a quorum: a rollout stops the pod with the highest number whatever the state of the others, and
scaling down stops voters. So the chart checks before it changes, without an operator or access to Kubernetes' API from a pod:

- While rendering, it compares the values with the ConfigMap NAME-members. That lasts as long as the volumes, so it also guards a
  second installation. Members read their list from it, so a resize restarts none of them.
- Before an upgrade or a rollback, these hooks check the settings and the members, and remove members. If one fails, Helm applies
  nothing, so a pod stops only after its removal is committed. A preStop hook cannot tell a resize from a restart, and the pod
  stops even if it fails.
- The Job that adds members is no hook, because --wait runs post-upgrade hooks only once all pods are ready. It has no time
  limit, and may outlive its release. Therefore only a hook may remove members.

An operator could pause a rollout, but would be a second program to install, authorize and upgrade.
*/ -}}
{{- $name := include "raftkv.name" . -}}
{{- $installed := include "raftkv.installed" . | fromYaml -}}
{{- $old := $installed.record -}}
{{- $new := include "raftkv.record" . | fromYaml -}}
{{- $members := int .Values.members -}}
{{- $running := and $installed.running (not .Values.maintenance) -}}
{{- $reconcile := list "raftctl" "member" "reconcile" $new.initialCluster -}}
{{- $jobs := list -}}

{{- /* The new image must accept the new flags. */ -}}
{{- if not .Values.maintenance -}}
  {{- $command := concat (list "raftkv" "check") (include "raftkv.memberArgs" . | fromYamlArray) -}}
  {{- $jobs = append $jobs (dict "name" "settings" "hook" (ternary "pre-rollback" "pre-upgrade,pre-rollback" (empty $old)) "weight" 0 "command" $command "member" true) -}}
{{- end -}}

{{- /* A rollback cannot use `lookup`, so a pod compares the layouts. */ -}}
{{- $compare := `[ "$INSTALLED_LAYOUT" = "$0" ] || { echo "a rollback cannot go from [$INSTALLED_LAYOUT] to [$0]: use helm upgrade"; exit 1; }` -}}
{{- $jobs = append $jobs (dict "name" "layout" "hook" "pre-rollback" "weight" 0 "command" (list "sh" "-c" $compare $new.layout)) -}}

{{- /* DNS may give an old address of a new pod, or none, for 30 s. */ -}}
{{- $health := list "raftctl" "check" "rollout" "--command-timeout=40s" -}}
{{- /* A rollout begins with the highest ordinal, and does not look at the pods below the one that it stops. */ -}}
{{- range $ordinal := untilStep (int (sub $members 1)) -1 -1 -}}
  {{- $health = append $health (printf "http://%s-%d.%s:2381" $name $ordinal (include "raftkv.domain" $)) -}}
{{- end -}}
{{- if and $running (not .Values.skipHealthCheck) -}}
  {{- /* The pods after the first three may not be members yet. */ -}}
  {{- $joining := ternary 0 (sub $members 3) (and $installed.joined (eq $old.members $new.members)) -}}
  {{- $command := append $health (printf "--allow-unready=%d" $joining) -}}
  {{- $jobs = append $jobs (dict "name" "health" "hook" "pre-upgrade" "weight" 1 "command" $command) -}}
{{- end -}}
{{- /*
A rollback also repairs the pod at which an upgrade is stuck, so it watches for longer than minReadySeconds instead of
requiring a finished rollout. One that restarts no pod must pass: Helm makes it automatically after a refused upgrade.
*/ -}}
{{- $ifRestarting := list "sh" "-c" `[ "$INSTALLED_POD_TEMPLATE" = "$0" ] || exec "$@"` (include "raftkv.podTemplateHash" .) -}}
{{- $command := concat $ifRestarting $health (list (printf "--allow-unready=%d" (sub $members 2)) "--watch=20s") -}}
{{- $jobs = append $jobs (dict "name" "health" "hook" "pre-rollback" "weight" 1 "command" $command) -}}

{{- /* Members are removed before their pods stop. With other settings for client TLS, the Job could not connect yet. */ -}}
{{- $removes := and $running (eq $old.clientTLS $new.clientTLS) (or (not .Values.skipHealthCheck) (lt $members (int $old.members))) -}}
{{- $command := concat $reconcile (list "--remove-only" "--timeout=2m") -}}
{{- $jobs = append $jobs (dict "name" "remove" "hook" (ternary "pre-upgrade,pre-rollback" "pre-rollback" $removes) "weight" 2 "command" $command) -}}

{{- /* This waits for the first quorum. After a rollback, it stands in for a Job of members.yaml that has already run. */ -}}
{{- if not .Values.maintenance -}}
  {{- $events := ternary "post-rollback" "post-install,post-upgrade,post-rollback" $installed.founded -}}
  {{- $jobs = append $jobs (dict "name" "wait" "hook" $events "weight" 0 "command" (append $reconcile "--timeout=10m")) -}}
{{- end -}}

{{- range $jobs }}
---
{{ include "raftkv.job" (merge (dict "root" $ "name" (printf "%s-%s" $name .name)) .) }}
{{- end }}

{{- /* If all volumes are lost, only evidence outside them can show that the cluster is not new. It outlasts the release. */ -}}
{{- if not $installed.founded }}
---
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
