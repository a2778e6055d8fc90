{{- $name := include "raftkv.name" . -}}
{{- $tls := .Values.tls.client -}}
{{- $hosts := list (printf "%s.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain) -}}
{{- range until (int .Values.members) -}}
{{- $hosts = append $hosts (printf "%s-%d.%s" $name . (include "raftkv.domain" $)) -}}
{{- end -}}
# `helm test`: the Service and every member must serve a linearizable read, and no alarm may be active.
# For `helm test --logs`, it is a Pod rather than a Job, and stays until the next test.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  {{- include "raftkv.pod" . | nindent 2 }}
  containers:
    - name: test
      {{- include "raftkv.container" . | nindent 6 }}
      resources:
        requests: {cpu: 50m, memory: 128Mi}
        limits: {cpu: 500m, memory: 256Mi}
      env:
        - name: RAFTCTL_USER
          valueFrom:
            secretKeyRef: {name: {{ $name }}-root, key: user, optional: true}
        {{- include "raftkv.tlsEnv" (dict "root" .) | nindent 8 }}
      command: [raftctl]
      args:
        - endpoint
        - health
        - --endpoints={{ range $index, $host := $hosts }}{{ if $index }},{{ end }}{{ include "raftkv.scheme" $tls }}://{{ $host }}:2379{{ end }}
        # DNS may give an old address of a new pod, or none, for 30 s.
        - --dial-timeout=40s
        - --command-timeout=40s
  {{- if $tls.secretName }}
      volumeMounts:
        {{- include "raftkv.tlsMounts" (dict "client" $tls) | nindent 8 }}
  volumes:
    {{- include "raftkv.tlsVolumes" (dict "name" $name "tls" (dict "client" $tls) "pods" 1) | nindent 4 }}
  {{- end }}
