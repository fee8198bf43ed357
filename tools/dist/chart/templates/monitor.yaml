{{- if (.Values.serviceMonitor).enabled }}
{{- $name := include "raftcache.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  labels: {{ merge (include "raftcache.labels" . | fromYaml) (.Values.serviceMonitor.labels | default dict) | toJson }}
spec:
  # This service also has the pods that aren't ready.
  selector:
    matchLabels:
      {{- include "raftcache.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: client
      {{- with .Values.tls.secret }}
      scheme: https
      tlsConfig:
        ca: {secret: {name: {{ quote . }}, key: ca.crt}}
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
      {{- end }}
      # The alert rules need raftcache in the job's name. A pod keeps its name, but not its address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: raftcache-{{ .Release.Namespace }}-{{ $name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
