//! The settings of Redis that have no counterpart here, each with the value that CONFIG GET shows.
//!
//! Charts, frameworks and consoles read and set them, and some give up if a name is unknown.

use std::sync::LazyLock;

/// Settings that only tune Redis, with its defaults. A client can set them, and reads back what it
/// has set. `config` gives an effect to those for notifications and tracking.
const IGNORED: &str = "\
    acllog-max-len=128 active-defrag-cycle-max=25 active-defrag-cycle-min=1 \
    active-defrag-ignore-bytes=104857600 active-defrag-max-scan-fields=1000 \
    active-defrag-threshold-lower=10 active-defrag-threshold-upper=100 active-expire-effort=1 \
    activedefrag=no activerehashing=yes aof-load-truncated=yes aof-rewrite-incremental-fsync=yes \
    aof-timestamp-enabled=no aof-use-rdb-preamble=yes auto-aof-rewrite-min-size=67108864 \
    auto-aof-rewrite-percentage=100 busy-reply-threshold=5000 \
    client-query-buffer-limit=1073741824 dynamic-hz=yes hash-max-listpack-entries=128 \
    hash-max-listpack-value=64 hash-max-ziplist-entries=128 hash-max-ziplist-value=64 \
    hll-sparse-max-bytes=3000 hz=10 jemalloc-bg-thread=yes latency-tracking=yes \
    lazyfree-lazy-eviction=no lazyfree-lazy-expire=no lazyfree-lazy-server-del=no \
    lazyfree-lazy-user-del=no lazyfree-lazy-user-flush=no lfu-decay-time=1 lfu-log-factor=10 \
    list-compress-depth=0 list-max-listpack-size=-2 list-max-ziplist-size=-2 \
    lua-time-limit=5000 maxmemory-clients=0 maxmemory-eviction-tenacity=10 maxmemory-samples=5 \
    no-appendfsync-on-rewrite=no notify-keyspace-events= rdb-del-sync-files=no \
    rdb-save-incremental-fsync=yes rdbcompression=yes repl-backlog-size=1048576 \
    repl-backlog-ttl=3600 repl-disable-tcp-nodelay=no repl-diskless-load=disabled \
    repl-diskless-sync=yes repl-diskless-sync-delay=5 repl-diskless-sync-max-replicas=0 \
    repl-ping-replica-period=10 repl-ping-slave-period=10 repl-timeout=60 replica-lazy-flush=no \
    replica-priority=100 sanitize-dump-payload=no set-max-intset-entries=512 \
    set-max-listpack-entries=128 set-max-listpack-value=64 shutdown-timeout=10 \
    slave-lazy-flush=no slave-priority=100 stop-writes-on-bgsave-error=yes \
    stream-node-max-bytes=4096 stream-node-max-entries=100 tracking-table-max-keys=1000000 \
    zset-max-listpack-entries=128 zset-max-listpack-value=64 zset-max-ziplist-entries=128 \
    zset-max-ziplist-value=64";

/// Settings that can't be changed. Redis doesn't allow it either, or a client would rely on an
/// effect on its data or its security.
const FIXED: &str = "\
    aclfile= always-show-logo=no appendfsync=always appendonly=yes cluster-enabled=no \
    daemonize=no dbfilename= enable-debug-command=yes enable-module-command=no \
    enable-protected-configs=no io-threads-do-reads=no masterauth= masteruser= \
    min-replicas-max-lag=10 min-replicas-to-write=0 min-slaves-max-lag=10 min-slaves-to-write=0 \
    pidfile= rdbchecksum=yes replica-read-only=no replica-serve-stale-data=no \
    replicaof= save= slave-read-only=no slave-serve-stale-data=no slaveof= supervised=no \
    syslog-enabled=no unixsocket= unixsocketperm=0";

/// What to do in place of changing a setting. Redis has further settings that CONFIG GET doesn't show
/// here. A name that ends with `*` stands for all names that begin like it.
const ADVICE: [(&str, &str); 25] = [
    (
        "appendonly appendfsync appendfilename appenddirname rdbchecksum",
        "every write is on the disks of a majority before its reply, and that can't be turned off",
    ),
    (
        "save dbfilename",
        "every write is saved already; for a file, use `cachecli backup` or `cachecli export`",
    ),
    ("dir", "start the node with --data-dir"),
    ("requirepass", "use `cachecli passwd` or ACL SETUSER"),
    ("protected-mode", "use `cachecli passwd`, or start the node with CACHED_PROTECTED_MODE=no"),
    ("aclfile acl-pubsub-default", "users are replicated, so use ACL SETUSER"),
    ("masterauth masteruser", "a node that joins takes its password from --password-file"),
    ("replicaof slaveof", "start a node with --join, or follow a Redis with `cachecli import`"),
    ("min-replicas-* min-slaves-*", "a write always needs a majority; WAIT waits for more nodes"),
    (
        "replica-read-only slave-read-only replica-serve-stale-data slave-serve-stale-data",
        "every node takes writes, and READONLY allows stale reads on a connection",
    ),
    ("replica-announce-* slave-announce-*", "start the node with --advertise"),
    ("cluster-*", "start the node with --listen-cluster, and add shards with `cachecli shards`"),
    ("bind port unixsocket unixsocketperm", "a node listens only on the TCP address in --listen"),
    ("tls-*", "start the node with --tls-cert, --tls-key and --tls-ca"),
    ("maxclients", "start the node with --max-connections"),
    ("tcp-keepalive", "start the node with --tcp-keepalive-s"),
    ("io-threads io-threads-do-reads", "start the node with --io-threads"),
    ("logfile syslog-*", "the log goes to standard error, or to the file in --log-file"),
    ("daemonize pidfile supervised", "a node stays in the foreground, so use a service manager"),
    ("always-show-logo", "there is no logo"),
    ("databases", "there are always 16; use prefixes in the names of keys for more"),
    ("proto-max-bulk-len", "the limit is fixed; split a larger value over several keys"),
    ("latency-tracking-info-percentiles", "LATENCY HISTOGRAM shows the whole distribution"),
    ("enable-debug-command enable-protected-configs", "use ACL SETUSER to forbid commands"),
    ("enable-module-command loadmodule", "there are no modules; use FUNCTION LOAD for Lua"),
];

/// Says what to do in place of changing a setting, whose name is in lower case.
pub fn advice_for(name: &str) -> Option<&'static str> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    ADVICE.iter().find(|(names, _)| names.split(' ').any(matches)).map(|(_, advice)| *advice)
}

/// The settings that can be set, without an effect, and their defaults.
pub fn ignored() -> impl Iterator<Item = (&'static str, &'static str)> {
    static PAIRS: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| pairs(IGNORED));
    PAIRS.iter().copied()
}

/// The settings that can only be read, and their values.
pub fn fixed() -> impl Iterator<Item = (&'static str, &'static str)> {
    static PAIRS: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| pairs(FIXED));
    PAIRS.iter().copied()
}

fn pairs(list: &str) -> Vec<(&str, &str)> {
    list.split(' ').filter_map(|pair| pair.split_once('=')).collect()
}
