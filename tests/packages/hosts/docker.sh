# shellcheck shell=bash
# Builds the last stage of the image with a real Docker, and runs the Compose file.

compose() { ./docker-compose --progress quiet --file source/tools/dist/compose.yaml "$@"; }
cachecli() { ./cachecli --timeout-ms 30000 "$@"; }
all=(--addr ':3001,:3002,:3003')

systemctl start docker
docker import base.tar docker.io/library/debian:bookworm-slim >/dev/null
docker import build.tar build >/dev/null
DOCKER_BUILDKIT=0 docker build --quiet --file source/tools/dist/Containerfile \
    --tag dist-a --tag dist-b --tag dist-c source
expect 'rclone v' docker run --rm --entrypoint rclone dist-a version

# The guest's disk is discarded, so the nodes' logs are the only record of a failure.
trap '(($? == 0)) || compose logs --tail 30' EXIT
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
