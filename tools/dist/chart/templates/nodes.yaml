{{/* The template of the pods of one shard. */}}
{{- define "raftcache.nodePod" -}}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tls.secret) -}}
metadata:
  labels:
    {{- include "raftcache.labels" . | nindent 4 }}
    app.kubernetes.io/component: {{ .shard | default "node" }}
  annotations: {{ toJson .Values.podAnnotations }}
spec:
  {{- include "raftcache.pod" . | nindent 2 }}
  terminationGracePeriodSeconds: 20
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "raftcache.nodes" . | nindent 10 }}
  affinity:
    podAntiAffinity:
      {{- $nodes := dict "matchLabels" (include "raftcache.nodes" . | fromYaml) }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes | toJson }}
      {{- if eq .Values.spread "required" }}
      requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $term }}}]
      {{- end }}
  containers:
    - name: cached
      {{- include "raftcache.container" . | nindent 6 }}
      {{- if .Values.maintenance }}
      command: {{ include "raftcache.idle" . }}
      {{- else }}
      args:
        - --id=$(POD_NAME)
        - --advertise=$(POD_NAME).{{ include "raftcache.domain" . }}:3001
        - --peer-advertise=$(POD_NAME).{{ include "raftcache.domain" . }}:4001
        - --join={{ include "raftcache.founders" . }}
        {{- with .shard }}
        - --shard={{ . }}
        {{- end }}
        {{- with .Values.sentinelPort }}
        - --listen-sentinel=:{{ . }}
        {{- end }}
        # The probes have no login and no certificate.
        - --monitoring=open
        {{- if .Values.tls.secret }}
        - --tls={{ .Values.tls.clients }}
        - --tls-cert=/secrets/tls/tls.crt
        - --tls-key=/secrets/tls/tls.key
        - --tls-ca=/secrets/tls/ca.crt
        {{- end }}
        {{- if .Values.tls.clientSecret }}
        - --tls-client-ca=/secrets/client/ca.crt
        {{- end }}
      # A node answers only after it has read its data. This allows a day for that.
      startupProbe:
        httpGet: {path: /health, port: client, scheme: {{ $scheme }}}
        periodSeconds: 2
        failureThreshold: 43200
      livenessProbe:
        httpGet: {path: /health, port: client, scheme: {{ $scheme }}}
        timeoutSeconds: 5
        failureThreshold: 6
      {{- end }}
      ports:
        - {name: client, containerPort: 3001}
        - {name: peer, containerPort: 4001}
        {{- with .Values.sentinelPort }}
        - {name: sentinel, containerPort: {{ . }}}
        {{- end }}
      resources: {{ toJson .Values.resources }}
      # An update stops the next pod once this one is ready, so all voters have to reach it by then.
      # One failure isn't enough, so that an election takes no node out of the service.
      readinessProbe:
        httpGet: {path: "/ready?reached", port: client, scheme: {{ $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 3
  {{- with include "raftcache.secrets" (dict "Values" .Values "tlsKeys" (list "ca.crt" "tls.crt" "tls.key")) }}
  volumes: {{- trim . | nindent 4 }}
  {{- end }}
{{- end }}

{{- range $i := until (.Values.shards | default 1 | int) }}
{{- with dict "Values" $.Values "Release" $.Release "shard" (ternary "" (print "shard" (add1 $i)) (eq $i 0)) }}
{{- $template := include "raftcache.nodePod" . }}
{{- /* The hash leaves out comments and layout, because a change of those replaces no pod. */}}
{{- $hash := $template | fromYaml | toJson | sha256sum }}
{{- include "raftcache.protectMajority" (dict "Values" .Values "Release" .Release "shard" .shard "hash" $hash) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "raftcache.set" . | quote }}
  labels: {{- include "raftcache.labels" . | nindent 4 }}
  annotations:
    raftcache/template-hash: {{ quote $hash }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "raftcache.name" . }}-nodes
  # No pod is ready without a majority, so none may wait for the one before it.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "raftcache.nodes" . | nindent 6 }}
  template: {{- $template | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raftcache.set" . | quote }}
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "raftcache.nodes" . | nindent 6 }}
{{- end }}
{{- end }}
