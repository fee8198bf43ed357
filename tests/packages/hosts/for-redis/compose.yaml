# These services are written for Redis' image. docker.sh changes only the name of the image.

x-redis: &redis
  image: redis:8
  healthcheck: {test: [CMD, redis-cli, ping], interval: 5s}

services:
  plain:
    <<: *redis
    ports: ["127.0.0.1:6379:6379"]
  flags:
    <<: *redis
    command: --requirepass secret --maxmemory 100mb --maxmemory-policy allkeys-lru --save "" --appendonly no
    healthcheck: {test: [CMD-SHELL, "redis-cli -a secret ping | grep PONG"], interval: 5s}
    volumes: ["named:/data"]
  file:
    <<: *redis
    command: redis-server /usr/local/etc/redis/redis.conf
    volumes: ["./redis.conf:/usr/local/etc/redis/redis.conf:ro"]
  mounted:
    <<: *redis
    command: [redis-server, "--appendonly yes"]
    volumes: ["./data:/data"]

volumes:
  named:
