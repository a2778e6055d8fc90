{{/*
A Job that runs one command. The argument is a dict:

  root     the chart's context
  name     the Job's name
  command  the command, as a list
  hook     the events at which Helm runs it and waits for it; none for an ordinary object
  weight   its position among the hooks of an event
  member   true: it gets the variables and certificates of a member, instead of those of a client
*/}}
{{- define "raftkv.job" -}}
{{- $job := . -}}
{{- with .root -}}
{{- $name := include "raftkv.name" . -}}
{{- $tls := ternary .Values.tls (pick .Values.tls "client") (hasKey $job "member") -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job.name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  {{- if $job.hook }}
  annotations:
    helm.sh/hook: {{ $job.hook }}
    helm.sh/hook-weight: {{ quote $job.weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
  {{- end }}
spec:
  {{- if $job.hook }}
  # Helm never deletes a hook that has failed.
  ttlSecondsAfterFinished: 3600
  {{- end }}
  {{- if hasPrefix "pre-" (get $job "hook") }}
  # Below Helm's timeout, so that a pod that could not start does not act after Helm has given up.
  activeDeadlineSeconds: 240
  {{- end }}
  # A refusal is final, but a pod that is killed or evicted is replaced.
  podFailurePolicy:
    rules:
      - action: FailJob
        onExitCodes: {operator: In, values: [1, 2, 128]}
  template:
    metadata:
      labels:
        {{- include "raftkv.jobLabels" . | nindent 8 }}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      {{- include "raftkv.pod" . | nindent 6 }}
      containers:
        - name: job
          {{- include "raftkv.container" . | nindent 10 }}
          command: {{ toJson $job.command }}
          # A namespace with a ResourceQuota admits no pod without these.
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {cpu: 1, memory: 256Mi}
          {{- if $job.member }}
          {{- include "raftkv.memberEnv" (dict "root" .) | nindent 10 }}
          {{- else }}
          env:
            - name: RAFTCTL_ENDPOINTS
              value: {{ include "raftkv.scheme" $tls.client }}://{{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
            # Not a value, because the stored hooks of a revision from before `auth enable` need it too.
            - name: RAFTCTL_USER
              valueFrom:
                secretKeyRef: {name: {{ $name }}-root, key: user, optional: true}
            {{- if eq (get $job "hook") "pre-rollback" }}
            - name: INSTALLED_LAYOUT
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-members, key: layout}
            - name: INSTALLED_POD_TEMPLATE
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-members, key: podTemplate}
            {{- end }}
            {{- include "raftkv.tlsEnv" (dict "root" .) | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- include "raftkv.tlsMounts" $tls | nindent 12 }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- include "raftkv.tlsVolumes" (dict "name" $name "tls" $tls "pods" 1) | nindent 8 }}
{{- end }}
{{- end }}
