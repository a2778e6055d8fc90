{{- include "raftkv.check" . -}}
{{- include "raftkv.checkChange" . -}}
{{- $name := include "raftkv.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ $name }}-peers
  # No member becomes ready alone, so an ordered start would never reach the second pod.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # Without this, a pod that is deleted during an update may return with the previous template.
    rollingUpdate: {partition: 0}
  # Clients return to a restarted member before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "raftkv.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "raftkv.podLabels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ ternary 1 30 .Values.maintenance }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spreading "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "raftkv.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "raftkv.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "raftkv.selector" . | nindent 14 }}
      containers:
        - name: raftkv
          {{- include "raftkv.container" . | nindent 10 }}
          {{- if .Values.maintenance }}
          command: [sleep, infinity]
          {{- else }}
          command: [raftkv]
          args:
            {{- include "raftkv.memberArgs" . | nindent 12 }}
          # /livez needs no quorum. A restart would not help a member that waits for the others.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            # A member listens after less than a second, and cannot be ready before this probe has passed.
            periodSeconds: 1
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # /readyz needs a quorum, and fails until a member that has rejoined is a voter again.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          {{- end }}
          {{- include "raftkv.memberEnv" (dict "root" . "pod" "$(POD_NAME)") | nindent 10 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            {{- include "raftkv.tlsMounts" .Values.tls | nindent 12 }}
            {{- if .Values.backup.claimName }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if .Values.restore.identitySecretName }}
            - {name: restore, mountPath: /restore, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- /* Always five, so that a resize restarts no pod. */}}
        {{- include "raftkv.tlsVolumes" (dict "name" $name "tls" .Values.tls "pods" 5) | nindent 8 }}
        {{- with .Values.backup.claimName }}
        - name: backup
          persistentVolumeClaim:
            claimName: {{ quote . }}
        {{- end }}
        {{- with .Values.restore.identitySecretName }}
        - name: restore
          secret:
            secretName: {{ quote . }}
            defaultMode: 288
            # Pods must still start once the private key is deleted again.
            optional: true
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
