{{- /*
The selector of a StatefulSet can't change, so no label is common to all nodes and only to them. With
shards, the names of the ports keep the pods of jobs out of the services.
*/ -}}
{{- $hasShards := gt (int .Values.shards) 1 -}}
{{- $selector := include (ternary "raftcache.selector" "raftcache.nodes" $hasShards) . -}}
# This service gives each pod its name. Nodes have to find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftcache.name" . }}-nodes
  labels:
    {{- include "raftcache.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 3001{{ if $hasShards }}, targetPort: client{{ end }}}
    - {name: peer, port: 4001{{ if $hasShards }}, targetPort: peer{{ end }}}
    {{- with .Values.sentinelPort }}
    - {name: sentinel, port: {{ . }}, targetPort: sentinel}
    {{- end }}
---
# This service leads clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftcache.name" . | quote }}
  labels: {{- include "raftcache.labels" . | nindent 4 }}
  annotations: {{ (.Values.service).annotations | default dict | toJson }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  selector: {{- $selector | nindent 4 }}
  ports:
    - {name: client, port: 3001{{ if $hasShards }}, targetPort: client{{ end }}}
    {{- with .Values.sentinelPort }}
    - {name: sentinel, port: {{ . }}, targetPort: sentinel}
    {{- end }}
