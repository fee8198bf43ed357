# This service gives each pod its name. Nodes have to find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "raftcache.nodes" . | nindent 4 }}
  ports:
    - {name: client, port: 3001}
    - {name: peer, port: 4001}
---
# This service leads clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "raftcache.labels" . | nindent 4 }}
spec:
  selector: {{- include "raftcache.nodes" . | nindent 4 }}
  ports:
    - {name: client, port: 3001}
