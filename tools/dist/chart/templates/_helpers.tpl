{{/*
`helm upgrade --reuse-values` doesn't add the defaults of a newer chart. So a template must also work
without any value that an earlier chart lacked.
*/}}

{{/* The name with which those of all objects begin. */}}
{{- define "raftcache.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The labels that select all pods of this cluster. */}}
{{- define "raftcache.selector" -}}
app.kubernetes.io/name: raftcache
app.kubernetes.io/instance: {{ include "raftcache.name" . | quote }}
{{- end }}

{{/* The labels of all objects. */}}
{{- define "raftcache.labels" -}}
{{ include "raftcache.selector" . }}
{{- range $name, $value := .Values.labels }}
{{ quote $name }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* The name of a StatefulSet. Here and below, .shard is the name of a shard, or empty for the first. */}}
{{- define "raftcache.set" -}}
{{ include "raftcache.name" . }}{{ with .shard }}-{{ . }}{{ end }}
{{- end }}

{{/* The labels that select the nodes of one shard, and not the pods of jobs. */}}
{{- define "raftcache.nodes" -}}
{{ include "raftcache.selector" . }}
app.kubernetes.io/component: {{ .shard | default "node" }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "raftcache.domain" -}}
{{ include "raftcache.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
The client addresses of the first pods, which bootstrap the cluster. They are a majority of all pods.
The list is the same for three to five pods, so that growing restarts none.
*/}}
{{- define "raftcache.founders" -}}
{{- range $i := until (div .Values.replicas 2 | add1 | max 3 | int) -}}
{{ if $i }},{{ end }}{{ include "raftcache.set" $ }}-{{ $i }}.{{ include "raftcache.domain" $ }}:3001
{{- end }}
{{- end }}

{{/* The fields that the pods of the nodes and of the jobs share. */}}
{{- define "raftcache.pod" -}}
{{- with .Values.serviceAccountName -}}
serviceAccountName: {{ quote . }}
{{- /* Kubernetes copies the name to this older field, and would restore it from there once it is unset. */}}
serviceAccount: {{ quote . }}
{{ end -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  {{- $uid := .Values.uid | default 10001 | int }}
  runAsUser: {{ $uid }}
  runAsGroup: {{ $uid }}
  fsGroup: {{ $uid }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The fields that their containers share. The variables also serve `kubectl exec … cachecli`. */}}
{{- define "raftcache.container" -}}
image: {{ required "Set image to the one that you have built from the Containerfile." .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: CACHECLI_ADDR, value: {{ include "raftcache.founders" . | quote }}}
  {{- if .Values.passwordSecret }}
  - {name: CACHED_PASSWORD_FILE, value: /secrets/password/password}
  {{- end }}
  {{- if .Values.tls.secret }}
  - {name: CACHECLI_TLS_CA, value: /secrets/tls/ca.crt}
  {{- end }}
  {{- if .Values.tls.clientSecret }}
  - {name: CACHECLI_TLS_CERT, value: /secrets/client/tls.crt}
  - {name: CACHECLI_TLS_KEY, value: /secrets/client/tls.key}
  {{- end }}
  {{- $defaults := dict }}
  {{- if not .Values.passwordSecret }}
  {{- $_ := set $defaults "CACHED_PROTECTED_MODE" "no" }}
  {{- end }}
  {{- if eq (toString .Values.tls.peers) "only" }}
  {{- $_ := set $defaults "CACHED_PEER_TLS" "only" }}
  {{- end }}
  {{- if .usesRclone }}
  {{- $_ := set $defaults "RCLONE_CONFIG" "/secrets/rclone/rclone.conf" }}
  {{- end }}
  {{- range $name, $value := merge (dict) (.Values.settings | default dict) $defaults }}
  - {name: {{ $name }}, value: {{ quote $value }}}
  {{- end }}
volumeMounts:
  - {name: data, mountPath: /data}
  {{- if .Values.passwordSecret }}
  - {name: password, mountPath: /secrets/password, readOnly: true}
  {{- end }}
  {{- if .Values.tls.secret }}
  - {name: tls, mountPath: /secrets/tls, readOnly: true}
  {{- end }}
  {{- if .Values.tls.clientSecret }}
  - {name: client, mountPath: /secrets/client, readOnly: true}
  {{- end }}
  {{- if .usesRclone }}
  - {name: rclone, mountPath: /secrets/rclone, readOnly: true}
  {{- end }}
{{- end }}

{{/* The volumes of the secrets, which only the group may read. tlsKeys are the keys of tls.secret that a pod gets. */}}
{{- define "raftcache.secrets" -}}
{{- with .Values.passwordSecret }}
- name: password
  secret: {secretName: {{ quote . }}, defaultMode: 288, items: [{key: password, path: password}]}
{{- end }}
{{- with .Values.tls.secret }}
- name: tls
  secret:
    secretName: {{ quote . }}
    defaultMode: 288
    items:
      {{- range $.tlsKeys }}
      - {key: {{ . }}, path: {{ . }}}
      {{- end }}
{{- end }}
{{- with .Values.tls.clientSecret }}
- name: client
  secret:
    secretName: {{ quote . }}
    defaultMode: 288
    items: [{key: ca.crt, path: ca.crt}, {key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
{{- end }}
{{- end }}

{{/* The command of a container that only waits for `kubectl exec`. */}}
{{- define "raftcache.idle" -}}
[sh, -c, "trap exit TERM; sleep infinity & wait"]
{{- end }}
