{{- define "raftcache.addShards" -}}
metadata:
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  {{- include "raftcache.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  containers:
    - name: add-shards
      {{- include "raftcache.container" . | nindent 6 }}
      command:
        - cachecli
        - shards
        - add
        - --yes
        {{- range untilStep 2 (add1 .Values.shards | int) 1 }}
        - {{ include "raftcache.name" $ }}-shard{{ . }}-0.{{ include "raftcache.domain" $ }}:3001
        {{- end }}
      resources: {requests: {cpu: 100m, memory: 128Mi}}
  volumes:
    - {name: data, emptyDir: {}}
    {{- include "raftcache.secrets" (dict "Values" .Values "tlsKeys" (list "ca.crt")) | trim | nindent 4 }}
{{- end }}

{{- if and (gt (int .Values.shards) 1) (not .Values.maintenance) -}}
# A hook would wait for ready pods, but those of a new shard are ready only after this job.
apiVersion: batch/v1
kind: Job
metadata:
  # The template of a job can't change, so each template gets a job of its own.
  name: {{ include "raftcache.name" . }}-add-{{ include "raftcache.addShards" . | sha256sum | trunc 5 }}
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  # The command fails until the nodes run.
  backoffLimit: 100
  template: {{- include "raftcache.addShards" . | nindent 4 }}
{{- end }}
