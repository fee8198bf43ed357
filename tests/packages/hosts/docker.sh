# shellcheck shell=bash
# Builds the last stages of both images with a real Docker, and runs a Compose file with each.

compose() { ./docker-compose --progress quiet --file "$compose_file" "$@"; }
cachecli() { ./cachecli --timeout-ms 30000 "$@"; }
all=(--addr ':3001,:3002,:3003')

systemctl start docker
docker import base.tar docker.io/library/debian:bookworm-slim >/dev/null
docker import build.tar build >/dev/null

# The guest's disk is discarded, so the nodes' logs are the only record of a failure.
trap '(($? == 0)) || compose logs --tail 30' EXIT

# The image `like-redis` takes the place of Redis' in a Compose file.
DOCKER_BUILDKIT=0 docker build --quiet --file source/tools/dist/Containerfile --target like-redis \
    --tag raftcache-redis source
compose_file=for-redis/compose.yaml
sed -i 's/image: redis:8/image: raftcache-redis/' "$compose_file"
# ask SERVICE ARGUMENT…: sends a command from another container, as an application would.
ask() { compose exec -T plain redis-cli --no-auth-warning -h "$@"; }

compose up --detach
wait_for expect '(\(healthy\).*){4}' compose ps
wait_for cachecli --addr :6379 set from host
wait_for expect '^host$' ask plain get from
expect NOAUTH ask flags get key
wait_for expect '^OK$' ask flags -a secret set key named
expect '104857600.*allkeys-lru' ask flags -a secret config get maxmemory maxmemory-policy
wait_for expect xE ask file config get notify-keyspace-events
wait_for expect '^OK$' ask mounted set key mounted
expect '^999$' stat --format %u for-redis/data/raftcache/identity
expect leader compose exec -T mounted cachecli --timeout-ms 30000 status

compose down
compose up --detach
wait_for expect '^named$' ask flags -a secret get key
wait_for expect '^mounted$' ask mounted get key

# The volume of a Redis stops the first start. These are the manual's steps for its import.
compose exec -T mounted cachecli --timeout-ms 30000 export /data/dump.rdb
compose stop mounted
rm -r for-redis/data/raftcache
fails() { ! "$@"; }
expect 'dump.rdb is data of Redis' fails compose run --rm mounted
compose run --rm mounted mkdir raftcache
compose up --detach mounted
wait_for compose exec -T mounted cachecli --timeout-ms 30000 import dump.rdb
expect '^mounted$' ask mounted get key
compose down --volumes

# The default image runs our own Compose file.
DOCKER_BUILDKIT=0 docker build --quiet --file source/tools/dist/Containerfile \
    --tag dist-a --tag dist-b --tag dist-c source
expect 'rclone v' docker run --rm --entrypoint rclone dist-a version

compose_file=source/tools/dist/compose.yaml
compose up --detach --no-build
wait_for cachecli seed --keys 100
expect dist_a docker inspect --format '{{range .Mounts}}{{.Name}}{{end}}' dist-a-1
# The members' names resolve only in the containers.
wait_for expect 'follower.*follower.*what a knows' cachecli status
wait_for expect '"leader"' cachecli "${all[@]}" status --output json

leader=$(cachecli "${all[@]}" status --output raw | awk -F '\t' '$4 == "leader" { print $1 }')
compose kill "$leader"
wait_for cachecli "${all[@]}" set after kill
wait_for expect unreachable cachecli "${all[@]}" status

compose down
compose up --detach --no-build
wait_for cachecli read --keys 100
expect '^kill$' cachecli --addr :3003 get after
wait_for expect '(\(healthy\).*){3}' compose ps
compose down --volumes
