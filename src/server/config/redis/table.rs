//! The table of the settings of Redis and Valkey, with what becomes of each at a start. `make docs`
//! copies it into the manual.

use super::directive::Directive;
use Treatment::{Needless, Noted, Refused, Translated};

/// What a node does with a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// It has the effect that the row describes.
    Translated,
    /// It has no effect, and the operator won't miss one.
    Needless,
    /// It has no effect. The node says so, unless the value is one of these.
    Noted(&'static [&'static str]),
    /// It stops the start, unless the value is one of these.
    Refused(&'static [&'static str]),
}

/// Settings with the same treatment.
#[derive(Debug)]
pub struct Row {
    /// Their names, with spaces between them. One that ends with `*` stands for all that begin like
    /// it.
    pub names: &'static str,
    pub treatment: Treatment,
    /// The meaning here, the reason, or the advice.
    pub text: &'static str,
}

const fn row(names: &'static str, treatment: Treatment, text: &'static str) -> Row {
    Row { names, treatment, text }
}

const USERS: &str = "users are replicated; remove it, start with a `requirepass`, and create each \
                     user once with `ACL SETUSER`";

/// The first row that has a name counts.
pub const TABLE: &[Row] = &[
    row("include", Translated, "reads further files; the path may have wildcards"),
    row("bind port", Translated, "`--listen`, and the default of `--peer-listen`"),
    row("protected-mode", Translated, "without a password, all ports are on loopback"),
    row("requirepass", Translated, "the password of the node, which its cluster has to require"),
    row("dir", Translated, "`--data-dir` is the folder `raftcache` in it"),
    row(
        "dbfilename appendfilename appenddirname",
        Translated,
        "such data in `dir` stops the first start",
    ),
    row("databases", Translated, "there are always 16, so a larger number is refused"),
    row("maxmemory", Translated, "`--max-memory-bytes`; 0 means its default"),
    row("maxmemory-policy", Translated, "`--max-memory-policy`"),
    row("maxclients", Translated, "`--max-connections`"),
    row("timeout", Translated, "`--idle-timeout-s`"),
    row("tcp-keepalive", Translated, "`--tcp-keepalive-s`"),
    row("io-threads", Translated, "`--io-threads`, with at most 64"),
    row("logfile", Translated, "`--log-file`"),
    row("loglevel", Translated, "`--log-level`"),
    row("log-format", Translated, "`--log-format`; any value but `json` means `text`"),
    row("tls-port", Translated, "`--listen` with `--tls only`; it needs `port 0`"),
    row(
        "tls-cert-file tls-key-file",
        Translated,
        "`--tls-cert` and `--tls-key`, if there is a `tls-port`",
    ),
    row(
        "tls-ca-cert-file tls-auth-clients",
        Translated,
        "`--tls-client-ca`, if there is a `tls-port`, unless `tls-auth-clients` is `no` or `optional`",
    ),
    row(
        "notify-keyspace-events",
        Translated,
        "this node's subscribers get these events, and those that `CONFIG SET` chooses for the cluster",
    ),
    row(
        "slowlog-log-slower-than commandlog-execution-slower-than slowlog-max-len \
         commandlog-slow-execution-max-len latency-monitor-threshold client-output-buffer-limit \
         tracking-table-max-keys",
        Translated,
        "as with `CONFIG SET`; the slow log keeps at most 1,024 entries",
    ),
    row(
        "rename-command",
        Refused(&[]),
        "commands keep their names; remove it, and forbid the command with `ACL SETUSER default -COMMAND`",
    ),
    row("user", Refused(&[]), USERS),
    row("aclfile", Refused(&[""]), USERS),
    row(
        "acl-pubsub-default",
        Refused(&["resetchannels"]),
        "a new user has no channels; remove it, and give such users the rule `allchannels`",
    ),
    row(
        "replicaof slaveof",
        Refused(&["", "no one"]),
        "nodes find their leader themselves; remove it, and give all nodes the same `--join` list, or \
         follow a Redis with `cachecli import --follow`",
    ),
    row(
        "sentinel",
        Refused(&[]),
        "every node is a sentinel too; give the nodes `--listen-sentinel`, and run no separate sentinel",
    ),
    row(
        "cluster-enabled",
        Refused(&["no"]),
        "remove it, and give clients of Redis Cluster a port with `--listen-cluster`",
    ),
    row("loadmodule", Refused(&[]), "there are no modules; remove it if no client uses the module"),
    row(
        "unixsocket rdma-port",
        Refused(&["", "0"]),
        "a node listens only on TCP; remove it, and connect to `port`",
    ),
    row(
        "tls-replication tls-cluster",
        Refused(&["no"]),
        "remove it, and encrypt the links between nodes with `--tls-ca` and `--peer-tls only`",
    ),
    row(
        "tls-protocols",
        Refused(&["", "TLSv1.2", "TLSv1.2 TLSv1.3", "TLSv1.3 TLSv1.2", "TLSv1.1 TLSv1.2 TLSv1.3"]),
        "a node accepts TLS 1.2 and 1.3; remove it if that is enough",
    ),
    row(
        "tls-key-file-pass",
        Refused(&[""]),
        "remove it, and store the key without a passphrase, as `openssl pkey` does",
    ),
    row(
        "tls-ca-cert-dir",
        Refused(&[""]),
        "put the CAs into one file, and name it in `tls-ca-cert-file`",
    ),
    row("tls-auth-clients-user", Refused(&["off"]), "remove it; users log in by password"),
    row("daemonize", Noted(&["no"]), "the node stays in the foreground"),
    row(
        "supervised",
        Noted(&["no", "auto"]),
        "the node notifies no service manager, so a unit of systemd needs `Type=simple`",
    ),
    row("syslog-enabled", Noted(&["no"]), "the log goes to standard error, or to `logfile`"),
    row("proto-max-bulk-len", Noted(&[]), "a value can have 16 MiB"),
    row(
        "replica-announce-ip replica-announce-port slave-announce-ip slave-announce-port",
        Noted(&["", "0"]),
        "`--advertise` sets the address that clients are told",
    ),
    row(
        "appendonly appendfsync save no-appendfsync-on-rewrite stop-writes-on-bgsave-error aof-* \
         auto-aof-* rdb* sanitize-dump-payload shutdown-*",
        Needless,
        "every write is on the disks of a majority before its reply, whatever the value",
    ),
    row(
        "repl-* replica-announced replica-full-sync-buffer-limit replica-ignore-* replica-lazy-flush \
         replica-priority replica-read-only replica-serve-stale-data slave-ignore-maxmemory \
         slave-lazy-flush slave-priority slave-read-only slave-serve-stale-data min-replicas-* \
         min-slaves-* masterauth masteruser primaryauth primaryuser \
         dual-channel-replication-enabled propagation-error-behavior import-mode \
         cluster-* slot-migration-* availability-zone",
        Needless,
        "Raft replicates the data, and every node takes writes",
    ),
    row(
        "hash-* list-* set-max-* zset-* stream-* hll-* array-* vset-* activerehashing activedefrag \
         active-* lazyfree-* lfu-* maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples \
         jemalloc-bg-thread disable-thp key-memory-histograms hz dynamic-hz lookahead \
         prefetch-batch-max-size io-threads-* events-per-io-thread server-cpulist server_cpulist \
         bio-cpulist bio_cpulist aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist oom-score-adj* \
         locale-collate watchdog-period key-load-delay loading-process-events-interval-bytes \
         use-exit-on-panic",
        Needless,
        "it tunes the inner workings of Redis",
    ),
    row(
        "lua-* busy-reply-threshold client-query-buffer-limit acllog-max-len slowlog-entry-* \
         commandlog-* latency-tracking* tcp-backlog max-new-*",
        Needless,
        "this limit is fixed",
    ),
    row(
        "tls-ciphers tls-ciphersuites tls-prefer-server-ciphers tls-dh-params-file tls-session-* \
         tls-client-cert-file tls-client-key-file* tls-auto-reload-interval",
        Needless,
        "only ciphers with forward secrecy and AEAD are used, and changed files are always reloaded",
    ),
    row(
        "enable-debug-command enable-module-command enable-protected-configs",
        Needless,
        "`DEBUG` can't harm a node, there are no modules, and `CONFIG SET` changes no path",
    ),
    row(
        "pidfile always-show-logo set-proc-title proc-title-template syslog-* log-timestamp-format \
         hide-user-data-from-log ignore-warnings crash-* extended-redis-compatibility unixsocketperm \
         unixsocketgroup rdma-* mptcp bind-source-addr socket-mark-id",
        Needless,
        "a node writes no pid file, and has none of these features",
    ),
];

impl Row {
    fn has(&self, name: &str) -> bool {
        self.names.split(' ').any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        })
    }
}

/// Finds the row of a setting, whose name is in lower case.
pub fn find(name: &str) -> Option<&'static Row> {
    TABLE.iter().find(|row| row.has(name))
}

/// Refuses a directive that can't be honoured. Returns what the node has to say about it, if anything.
pub fn check(directive: &Directive) -> Result<Option<String>, String> {
    let Some(row) = find(&directive.setting) else { return Err(unknown(directive)) };

    let value = directive.words().join(" ");
    let is_among = |values: &[&str]| values.iter().any(|known| known.eq_ignore_ascii_case(&value));
    match row.treatment {
        Refused(harmless) if !is_among(harmless) => Err(directive.explain(row.text)),
        Noted(usual) if !is_among(usual) => {
            Ok(Some(format!("{directive} has no effect: {}", row.text)))
        }
        _ => Ok(None),
    }
}

fn unknown(directive: &Directive) -> String {
    const MAX_TYPOS: usize = 2;
    let names = TABLE.iter().flat_map(|row| row.names.split(' '));
    let is_near = |name: &&str| strsim::osa_distance(name, &directive.setting) <= MAX_TYPOS;
    let near = names.filter(|name| !name.ends_with('*')).find(is_near);
    match near {
        Some(name) => directive.explain(format!("this setting is unknown; did you mean {name}?")),
        None => directive.explain(
            "this setting is unknown; the flags of cached belong on the command line, or in their \
             variables",
        ),
    }
}

/// The rows of the table in the manual, as Markdown.
pub fn rows_for_manual() -> String {
    let quoted =
        |value: &&str| if value.is_empty() { "empty".to_owned() } else { format!("`{value}`") };
    let unless = |values: &[&str]| match values {
        [] => String::new(),
        _ => format!(", unless {}", Vec::from_iter(values.iter().map(quoted)).join(" or ")),
    };

    let mut rows = String::new();
    for row in TABLE {
        let names = row.names.replace(' ', "`, `");
        let treatment = match row.treatment {
            Translated => "translated".to_owned(),
            Needless => "needless".to_owned(),
            Noted(usual) => format!("needless, with a warning{}", unless(usual)),
            Refused(harmless) => format!("**refused**{}", unless(harmless)),
        };
        rows += &format!("| `{names}` | {treatment} | {} |\n", row.text);
    }
    rows
}
