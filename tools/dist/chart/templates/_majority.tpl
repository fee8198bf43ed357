{{/*
Fails if this upgrade would take away the majority of a shard. .hash is that of the new pod template.

The controller replaces the pods from the highest number down. Before it deletes one, it waits until
all pods with higher numbers are ready, but it ignores those with lower numbers, and the disruption
budget. So the fewest pods are up while it replaces the highest pod that is ready now.

Without a cluster, as in `helm template`, `lookup` finds nothing and every upgrade passes.
*/}}
{{- define "raftcache.protectMajority" -}}
{{- $set := include "raftcache.set" . }}
{{- $replicas := int .Values.replicas }}

{{- /* The override names a revision, so it has no effect when --reuse-values carries it to the next. */}}
{{- $isOverridden := eq (int .Values.allowOutageInRevision) .Release.Revision }}
{{- /* Maintenance is meant to stop the nodes, and one or two pods can't spare any. */}}
{{- if not (or $isOverridden .Values.maintenance (lt $replicas 3)) }}
  {{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace $set }}
  {{- $startsUpdate := ne .hash (dig "metadata" "annotations" "raftcache/template-hash" "" $current) }}
  {{- /* An earlier update goes on if the pod for which it waits is removed. */}}
  {{- $isUpdating := ne (dig "status" "currentRevision" "" $current) (dig "status" "updateRevision" "" $current) }}
  {{- $resumesUpdate := and $isUpdating (lt $replicas (int (dig "spec" "replicas" 0 $current))) }}
  {{- if and $current (or $startsUpdate $resumesUpdate) }}

    {{- /* Only the pods that stay count, because `cachecli leave` precedes the removal of a pod. */}}
    {{- $down := list }}
    {{- $awaited := list }}
    {{- range $number := until $replicas }}
      {{- $name := printf "%s-%d" $set $number }}
      {{- if include "raftcache.isReady" (lookup "v1" "Pod" $.Release.Namespace $name) }}
        {{- /* The controller deletes this pod without waiting for those with lower numbers. */}}
        {{- $down = concat $down $awaited }}
        {{- $awaited = list }}
      {{- else }}
        {{- $awaited = append $awaited $name }}
      {{- end }}
    {{- end }}

    {{- /* A pod is ready only while a majority exists. If none is ready, $down is empty and this passes. */}}
    {{- $fewestUp := sub $replicas (add1 (len $down)) }}
    {{- $majority := add1 (div $replicas 2) }}
    {{- if lt $fewestUp $majority }}
      {{- fail (print
        "This upgrade would take away the majority of " $set ": Kubernetes would replace a ready pod without "
        "waiting for " (join ", " $down) ", which leaves " $fewestUp " of " $replicas " pods. Make those pods ready "
        "first. To accept an outage in this one upgrade, add --set allowOutageInRevision=" .Release.Revision) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Prints "true" if the pod exists, is ready, and isn't being deleted. */}}
{{- define "raftcache.isReady" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) }}
  {{- range dig "status" "conditions" list . }}
    {{- if and (eq .type "Ready") (eq .status "True") }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}
