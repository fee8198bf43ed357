{{- if .Values.backup.claim -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels: {{- include "raftcache.labels" . | nindent 12 }}
        spec:
          {{- include "raftcache.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "raftcache.container" . | nindent 14 }}
              # The timeout has to cover a snapshot. Kubernetes turns two dollar signs into one.
              command: [sh, -c, "exec cachecli --timeout-ms 300000 backup /data/{{ .Release.Name }}-$$(date +%a).{{ if gt (int .Values.shards) 1 }}shards{{ else }}backup{{ end }}"]
              resources: {requests: {cpu: 100m, memory: 128Mi}}
          volumes:
            - {name: data, persistentVolumeClaim: {claimName: {{ quote .Values.backup.claim }}}}
            {{- include "raftcache.secrets" (dict "Values" .Values "tlsKeys" (list "ca.crt")) | trim | nindent 12 }}
{{- end }}
