{{- include "raftkv.check" . -}}
{{- $name := include "raftkv.name" . -}}
{{- $host := printf "$(POD_NAME).%s" (include "raftkv.domain" .) -}}
{{- $client := include "raftkv.scheme" .Values.tls.client -}}
{{- $peer := include "raftkv.scheme" .Values.tls.peer -}}
{{- $retention := .Values.compaction.retention -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    raftkv/initial-cluster: {{ include "raftkv.initialCluster" . | quote }}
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
            - --name=$(POD_NAME)
            # The root of the volume belongs to root, and may hold lost+found.
            - --data-dir=/data/raftkv
            - --listen-client-urls={{ $client }}://0.0.0.0:2379
            - --advertise-client-urls={{ $client }}://{{ $host }}:2379
            - --listen-peer-urls={{ $peer }}://0.0.0.0:2380
            - --initial-advertise-peer-urls={{ $peer }}://{{ $host }}:2380
            # Without TLS, because the kubelet has no client certificate.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --initial-cluster={{ include "raftkv.initialCluster" . }}
            - {{ printf "--initial-cluster-token=%s" (.Values.clusterToken | default (printf "%s.%s" .Release.Namespace $name)) | quote }}
            # Also keeps members with empty volumes from founding a cluster while another member may have data.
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
            {{- end }}
            {{- end }}
            {{- if .Values.tls.peer.secretName }}
            - --peer-cert-file=/tls/peer/tls.crt
            - --peer-key-file=/tls/peer/tls.key
            - --peer-trusted-ca-file=/tls/peer/ca.crt
            - --peer-client-cert-auth=true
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
            {{- if .Values.restore.identitySecretName }}
            - --restore-identity=/restore/identity
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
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
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Unset, and so `new`, until the cluster has formed (hooks.yaml). It is read at each start of the container.
            - name: RAFTKV_INITIAL_CLUSTER_STATE
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-founded, key: initial-cluster-state, optional: true}
            # The rest is for `kubectl exec`.
            - name: INITIAL_CLUSTER
              value: {{ include "raftkv.initialCluster" . | quote }}
            - name: PEER_URL
              value: {{ $peer }}://{{ $host }}:2380
            - name: RAFTCTL_ENDPOINTS
              value: {{ $client }}://{{ $host }}:2379
            {{- if .Values.tls.client.secretName }}
            - {name: RAFTCTL_CACERT, value: /tls/client/ca.crt}
            {{- if .Values.tls.client.requireCertificates }}
            - {name: RAFTCTL_CERT, value: /tls/client/tls.crt}
            - {name: RAFTCTL_KEY, value: /tls/client/tls.key}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.backup.secretName }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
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
            {{- range $port, $tls := .Values.tls }}
            {{- if $tls.secretName }}
            - {name: {{ $port }}-tls, mountPath: /tls/{{ $port }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if .Values.backup.claimName }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- if .Values.restore.identitySecretName }}
            - {name: restore, mountPath: /restore, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- range $port, $tls := .Values.tls }}
        {{- if $tls.secretName }}
        - name: {{ $port }}-tls
          secret:
            secretName: {{ quote $tls.secretName }}
            # 0440. The files belong to root and the fsGroup.
            defaultMode: 288
        {{- end }}
        {{- end }}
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
