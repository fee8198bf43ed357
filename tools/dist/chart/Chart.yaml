apiVersion: v2
name: raftcache
description: A replicated cache that speaks Redis and never loses an acknowledged write
version: 0.10.0
kubeVersion: ">=1.27.0-0"
