{{/* The fields of a pod that reaches the backups, up to the command of its container. */}}
{{- define "raftcache.backupPod" -}}
{{- $backup := .Values.backup }}
{{- $usesRclone := and $backup.place $backup.rcloneSecret }}
{{- include "raftcache.pod" . }}
restartPolicy: Never
volumes:
  {{- if $backup.claim }}
  - {name: data, persistentVolumeClaim: {claimName: {{ quote $backup.claim }}}}
  {{- else }}
  - {name: data, emptyDir: {}}
  {{- end }}
  {{- if $usesRclone }}
  - name: rclone
    secret: {secretName: {{ quote $backup.rcloneSecret }}, defaultMode: 288, items: [{key: rclone.conf, path: rclone.conf}]}
  {{- end }}
  {{- include "raftcache.secrets" (dict "Values" .Values "tlsKeys" (list "ca.crt")) | trim | nindent 2 }}
containers:
  - name: backup
    {{- include "raftcache.container" (dict "Values" .Values "Release" .Release "usesRclone" $usesRclone) | nindent 4 }}
    resources: {requests: {cpu: 100m, memory: 128Mi}}
{{- end }}

{{- $backup := .Values.backup }}
{{- if or $backup.claim $backup.place }}
{{- $name := include "raftcache.name" . }}
{{- $timeout := $backup.timeoutSeconds | default 43200 | int }}
{{- /*
A job stays active after its deadline for as long as its pod can't be stopped, as on a dead machine.
So the next job replaces it, if the schedule can't start one before that deadline. A day may have 23 hours.
*/}}
{{- $isAtMostDaily := regexMatch "^([0-9]+ +[0-9]+ |@(daily|midnight|weekly|monthly)$)" $backup.schedule }}
{{- $isOverdueAtNextStart := and $isAtMostDaily (le $timeout (mul 23 3600)) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  suspend: {{ .Values.maintenance | default false }}
  concurrencyPolicy: {{ ternary "Replace" "Forbid" $isOverdueAtNextStart }}
  jobTemplate:
    spec:
      backoffLimit: 3
      # This deadline of the job also covers a pod that never starts.
      activeDeadlineSeconds: {{ $timeout }}
      template:
        metadata:
          labels: {{- include "raftcache.labels" . | nindent 12 }}
        spec:
          {{- include "raftcache.backupPod" . | nindent 10 }}
              # The timeout has to cover a snapshot. Kubernetes turns two dollar signs into one.
              command:
                - sh
                - -c
                - exec cachecli --timeout-ms 300000 backup /data/{{ $name }}-$$(date +%a).{{ if gt (int .Values.shards) 1 }}shards{{ else }}backup{{ end }} "$@"
                - sh
                {{- with $backup.place }}
                - {{ print "--upload=" . | replace "$" "$$" | quote }}
                - --keep-days={{ $backup.keepDays | default 14 | int }}
                {{- with $backup.keepAtLeast }}
                - --keep-at-least={{ int . }}
                {{- end }}
                {{- end }}
{{- if .Values.maintenance }}
---
# The pods of the nodes can't read the backups, so this one hands them out.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-backups
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  {{- include "raftcache.backupPod" . | nindent 2 }}
      command: {{ include "raftcache.idle" . }}
{{- end }}
{{- end }}
