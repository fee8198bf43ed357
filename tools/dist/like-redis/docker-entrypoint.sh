#!/bin/sh
# Runs the command of a container. Flags or a configuration file alone are those of redis-server.
set -eu

case ${1:-} in
    -* | *.conf) set -- redis-server "$@" ;;
esac

as_redis='setpriv --reuid redis --regid redis --clear-groups'

# Only root can change the user, and only if the container has kept that capability.
if [ "${1##*/}" = redis-server ] && [ "$(id -u)" = 0 ] && $as_redis true 2>/dev/null; then
    # Docker creates the folder of a bind mount for root. A file may be mounted read-only.
    find . ! -user redis -exec chown --no-dereference redis: {} + || true
    exec $as_redis "$@"
fi
exec "$@"
