{{/*
All pods of a StatefulSet have the same volumes. With `perPod`, one volume therefore has the certificates of all pods,
and another their keys, of which a container mounts only its own. The kubelet never updates such a mount, but renewals
and new CAs keep the key.
*/}}

{{/* For each port in `tls`: the path of the key, and the folder with the other files. */}}
{{- define "raftkv.tlsFiles" -}}
{{- range $port, $tls := . }}
{{- if $tls.perPod }}
{{ $port }}: {folder: /tls/{{ $port }}/$(TLS_POD), key: /keys/{{ $port }}}
{{- else }}
{{ $port }}: {folder: /tls/{{ $port }}, key: /tls/{{ $port }}/tls.key}
{{- end }}
{{- end }}
{{- end }}

{{/*
The variables that select a member's certificate, and make raftctl present it. The argument is a dict:

  root  the chart's context
  pod   the member's name; by default, the first one
*/}}
{{- define "raftkv.tlsEnv" -}}
{{- $tls := .root.Values.tls -}}
{{- $files := include "raftkv.tlsFiles" $tls | fromYaml -}}
{{- if or $tls.client.perPod $tls.peer.perPod }}
- {name: TLS_POD, value: {{ get . "pod" | default (printf "%s-0" (include "raftkv.name" .root)) }}}
{{- end }}
{{- if $tls.client.secretName }}
- {name: RAFTCTL_CACERT, value: {{ $files.client.folder }}/ca.crt}
{{- if $tls.client.requireCertificates }}
- {name: RAFTCTL_CERT, value: {{ $files.client.folder }}/tls.crt}
- {name: RAFTCTL_KEY, value: {{ $files.client.key }}}
{{- end }}
{{- end }}
{{- end }}

{{/* The mounts of the Secrets, given `tls` or a part of it. */}}
{{- define "raftkv.tlsMounts" -}}
{{- range $port, $tls := . }}
{{- if $tls.secretName }}
- {name: {{ $port }}-tls, mountPath: /tls/{{ $port }}, readOnly: true}
{{- if $tls.perPod }}
- {name: {{ $port }}-keys, mountPath: /keys/{{ $port }}, subPathExpr: $(TLS_POD)/tls.key, readOnly: true}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Their volumes. The files have mode 0440, and belong to root and the fsGroup. The argument is a dict:

  name  the StatefulSet's name
  tls   `tls` or a part of it
  pods  the number of pods whose Secrets are included
*/}}
{{- define "raftkv.tlsVolumes" -}}
{{- range $port, $tls := .tls }}
{{- if and $tls.secretName $tls.perPod }}
{{- $public := concat (list "tls.crt" "ca.crt") (ternary list (list "crl.pem") (not $tls.revocationList)) }}
{{- range $volume, $files := dict "tls" $public "keys" (list "tls.key") }}
- name: {{ $port }}-{{ $volume }}
  projected:
    defaultMode: 288
    sources:
      {{- range $ordinal := until $.pods }}
      - secret:
          name: {{ printf "%s-%d" $tls.secretName $ordinal | quote }}
          optional: {{ ge $ordinal 3 }}
          items:
            {{- range $files }}
            - {key: {{ . }}, path: {{ $.name }}-{{ $ordinal }}/{{ . }}}
            {{- end }}
      {{- end }}
{{- end }}
{{- else if $tls.secretName }}
- name: {{ $port }}-tls
  secret:
    secretName: {{ quote $tls.secretName }}
    defaultMode: 288
{{- end }}
{{- end }}
{{- end }}

{{/*
Refuses a CA that both ports trust, because the peer port gives full access to every certificate that it admits.
Only Secrets that exist can be compared, and `helm template` sees none.
*/}}
{{- define "raftkv.checkAuthorities" -}}
{{- $remedy := "so every client could act as a member: give each port its own CA, as `raftctl cluster init` does" -}}
{{- $owners := dict -}}
{{- if and .Values.tls.client.secretName .Values.tls.peer.secretName -}}
{{- range $port, $tls := .Values.tls -}}
  {{- range $ordinal := until (ternary 1 (int $.Values.members) (not $tls.perPod)) -}}
    {{- $secret := ternary $tls.secretName (printf "%s-%d" $tls.secretName $ordinal) (not $tls.perPod) -}}
    {{- $bundle := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace $secret) | b64dec | nospace -}}
    {{- range $item := append (regexFindAll "-BEGINCERTIFICATE-+[^-]+" $bundle -1) $secret -}}
      {{- if eq $port "client" -}}
        {{- $_ := set $owners $item $secret -}}
      {{- else if hasKey $owners $item -}}
        {{- fail (printf "tls.client (Secret %s) and tls.peer (Secret %s) have the same CA, %s" (get $owners $item) $secret $remedy) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
{{- end }}
