# Three nodes on one machine, for development. The cluster has no password, so its ports are
# published only on loopback.

x-node: &node
  build: {context: ../.., dockerfile: tools/dist/Containerfile}
  environment: {CACHED_JOIN: "a:3001,b:3001,c:3001", CACHED_PROTECTED_MODE: "no"}
  healthcheck: {test: [CMD, cachecli, status], interval: 5s}
  # A removed node exits with 0, and should stay down.
  restart: on-failure
  stop_grace_period: 20s
  mem_limit: 1g
  read_only: true
  cap_drop: [ALL]

services:
  a:
    <<: *node
    command: [--id=a, "--advertise=a:3001", "--peer-advertise=a:4001"]
    ports: ["127.0.0.1:3001:3001"]
    volumes: [{type: volume, source: a, target: /data}]
  b:
    <<: *node
    command: [--id=b, "--advertise=b:3001", "--peer-advertise=b:4001"]
    ports: ["127.0.0.1:3002:3001"]
    volumes: [{type: volume, source: b, target: /data}]
  c:
    <<: *node
    command: [--id=c, "--advertise=c:3001", "--peer-advertise=c:4001"]
    ports: ["127.0.0.1:3003:3001"]
    volumes: [{type: volume, source: c, target: /data}]

volumes:
  a:
  b:
  c:
