{{/*
The values that this chart doesn't know, separated by commas. values.schema.json can't refuse them, because
an upgrade has to go on with values that an earlier chart has ignored. Helm sets `global`, and a parent
chart `enabled`.
*/}}
{{- define "raftcache.unknownValues" -}}
{{- $groups := dict
  "tls" (list "secret" "clients" "peers" "clientSecret")
  "storage" (list "size" "class")
  "service" (list "type" "annotations")
  "serviceMonitor" (list "enabled" "labels")
  "backup" (list "place" "rcloneSecret" "keepDays" "keepAtLeast" "claim" "schedule" "timeoutSeconds") }}
{{- $others := list "image" "imagePullSecrets" "replicas" "shards" "passwordSecret" "settings" "resources"
  "sentinelPort" "spread" "nodeSelector" "tolerations" "podAnnotations" "clusterDomain" "fullnameOverride" "labels" "uid"
  "serviceAccountName" "maintenance" "allowOutageInRevision" "global" "enabled" }}
{{- $unknown := list }}
{{- range $name, $value := .Values }}
  {{- if and (hasKey $groups $name) (kindIs "map" $value) }}
    {{- range $key, $_ := $value }}
      {{- if not (has $key (get $groups $name)) }}
        {{- $unknown = append $unknown (print $name "." $key) }}
      {{- end }}
    {{- end }}
  {{- else if not (has $name $others) }}
    {{- $unknown = append $unknown $name }}
  {{- end }}
{{- end }}
{{- join ", " $unknown }}
{{- end }}

{{/*
Prints "true" if the release is known to be new. .Release.IsInstall is also true in `helm template`, with
which Argo CD renders existing releases. There `lookup` returns nothing, while a cluster returns a list,
even if that has no items. Only a check that would fail asks, so a valid install needs no such permission.
*/}}
{{- define "raftcache.isNewRelease" -}}
{{- if .Release.IsInstall }}
  {{- if lookup "v1" "Service" .Release.Namespace "" }}true{{ end }}
{{- end }}
{{- end }}

{{- $unknown := include "raftcache.unknownValues" . }}
{{- if $unknown }}
{{- if include "raftcache.isNewRelease" . }}
{{- fail (printf "These values are unknown: %s. See values.yaml for their names." $unknown) }}
{{- end }}
{{- end }}

{{- if and (eq (toString .Values.tls.peers) "only") (not .Values.tls.secret) }}
{{- fail "tls.peers=only needs tls.secret." }}
{{- end }}

{{- if .Values.tls.clientSecret }}
{{- if or (not .Values.tls.secret) (ne (toString .Values.tls.clients) "only") }}
{{- fail "tls.clientSecret needs tls.secret and tls.clients=only." }}
{{- end }}
{{- if and (not .Values.passwordSecret) (ne (toString .Values.tls.peers) "only") }}
{{- fail "tls.clientSecret needs passwordSecret or tls.peers=only." }}
{{- end }}
{{- end }}

{{- range list "name" "instance" "component" }}
{{- if hasKey ($.Values.labels | default dict) (print "app.kubernetes.io/" .) }}
{{- fail (printf "The label app.kubernetes.io/%s selects the pods, so labels can't set it." .) }}
{{- end }}
{{- end }}

{{- /*
Helm allows names that a Service can't have, and would leave a release half installed. A release that
exists has a name that its Kubernetes accepts.
*/}}
{{- $name := include "raftcache.name" . }}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) }}
{{- if include "raftcache.isNewRelease" . }}
{{- fail (printf "The name %s has to begin with a letter and have no dot: choose another, or set fullnameOverride." $name) }}
{{- end }}
{{- end }}

{{- /* Kubernetes appends up to eleven letters to the name of a StatefulSet or a CronJob, and allows 63. */}}
{{- $longest := $name }}
{{- if gt (int .Values.shards) 1 }}
{{- $longest = print $name "-shard" .Values.shards }}
{{- else if or .Values.backup.claim .Values.backup.place }}
{{- $longest = print $name "-backup" }}
{{- end }}
{{- if gt (len $longest) 52 }}
{{- fail (printf "The name %s has more than 52 letters: set a shorter fullnameOverride." $longest) }}
{{- end }}
