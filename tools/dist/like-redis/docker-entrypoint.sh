#!/bin/sh
# Runs the command of a container. Flags or a configuration file alone are those of redis-server.
set -eu

case ${1:-} in
    -* | *.conf) set -- redis-server "$@" ;;
esac

as_redis='setpriv --reuid redis --regid redis --clear-groups'

# Docker creates the folder of a bind mount for root. Other services may share it, so only the node's
# own paths change their owner. A file may be mounted read-only. This never creates the node's folder,
# because that would let a node start empty beside the data of a Redis.
give_paths_to_redis() {
    RAFTCACHE_PRINT_PATHS=1 "$@" 2>/dev/null | while read -r kind path; do
        [ -e "$path" ] || continue
        case $kind in
            dir) $as_redis test -w "$path" || chown redis: "$path" ;;
            data) find "$path" ! -user redis -exec chown --no-dereference redis: {} + ;;
            log) find "$path" -maxdepth 0 -type f ! -user redis -exec chown --no-dereference redis: {} + ;;
        esac || true
    done
}

case ${1##*/} in
    redis-server | valkey-server) is_server=true ;;
    *) is_server=false ;;
esac

# Only root can change the user, and only if the container has kept that capability.
if $is_server && [ "$(id -u)" = 0 ] && $as_redis true 2>/dev/null; then
    if [ -z "${SKIP_FIX_PERMS:-}" ]; then give_paths_to_redis "$@"; fi
    exec $as_redis "$@"
fi
exec "$@"
