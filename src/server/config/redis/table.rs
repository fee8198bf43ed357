//! The table of the settings of Redis and Valkey, with what becomes of each at a start. `make docs`
//! copies it into the manual.

use super::directive::{Directive, SECRETS};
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
pub struct SettingGroup {
    /// Their names, with spaces between them. One that ends with `*` stands for all that begin like
    /// it.
    pub names: &'static str,
    pub treatment: Treatment,
    /// The meaning here, the reason, or the advice.
    pub text: &'static str,
}

const fn row(names: &'static str, treatment: Treatment, text: &'static str) -> SettingGroup {
    SettingGroup { names, treatment, text }
}

/// The first row that has a name counts.
pub const TABLE: &[SettingGroup] = &[
    row("include", Translated, "reads further files; the path may have wildcards"),
    row("bind port", Translated, "`--listen`, and the default of `--peer-listen`"),
    row("protected-mode", Translated, "without a password, other machines get `DENIED`"),
    row("requirepass", Translated, "the password of the node, which its cluster has to require"),
    row("dir", Translated, "`--data-dir` is the folder `raftcache` in it"),
    row(
        "dbfilename appendfilename appenddirname",
        Translated,
        "such data in `dir` stops the first start, and causes a warning if it changes later",
    ),
    row("databases", Translated, "there are always 16, so a larger number is refused"),
    row("maxmemory", Translated, "`--max-memory-bytes`; 0 means its default"),
    row("maxmemory-policy", Translated, "`--max-memory-policy`"),
    row("maxclients", Translated, "`--max-connections`"),
    row("timeout", Translated, "`--idle-timeout-s`"),
    row("tcp-keepalive", Translated, "`--tcp-keepalive-s`"),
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
        "supervised",
        Translated,
        "`systemd` and `auto` notify systemd once the node listens, and a cluster's only voter once \
         it has applied its log. Until then, the node extends the start's timeout",
    ),
    row(
        "rename-command",
        Translated,
        "the new name `\"\"` disables a command; any other is **refused**",
    ),
    row(
        "user aclfile",
        Translated,
        "they are **refused**, unless they only give `default` all permissions and the node's password",
    ),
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
        "remove it, and give Redis Cluster clients a port with `--listen-cluster`",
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
        "remove it: links between nodes are always encrypted, and `--tls-ca` with `--peer-tls only` adds certificates",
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
    row(
        "io-threads",
        Noted(&["1"]),
        "if the node has free cores for I/O threads, set `CACHED_IO_THREADS`",
    ),
    row("daemonize", Noted(&["no"]), "the node stays in the foreground"),
    row("pidfile", Noted(&[""]), "a node writes no pid file, and stays in the foreground"),
    row("syslog-enabled", Noted(&["no"]), "the log goes to standard error, or to `logfile`"),
    row("proto-max-bulk-len", Noted(&[]), "a value can have 16 MiB"),
    row(
        "replica-announce-ip replica-announce-port slave-announce-ip slave-announce-port",
        Noted(&["", "0"]),
        "`--advertise` sets the address that clients are told",
    ),
    row(
        "min-replicas-to-write min-slaves-to-write",
        Noted(&["0"]),
        "a write needs a majority of the voters, so a single node takes it without a replica",
    ),
    row(
        "replica-priority slave-priority",
        Noted(&["100"]),
        "any voter may become the leader; a node with `--read-replica` never does",
    ),
    row("replica-announced", Noted(&["yes"]), "sentinels name all members"),
    row(
        "lua-time-limit busy-reply-threshold",
        Noted(&["5000"]),
        "`--request-timeout-ms` limits scripts",
    ),
    row(
        "maxmemory-clients client-query-buffer-limit",
        Noted(&["0", "1gb", "1073741824"]),
        "the buffers of all clients can have 512 MiB, and less on a small machine",
    ),
    row(
        "tls-ciphers tls-ciphersuites",
        Noted(&[""]),
        "a node accepts all its ciphers, which have forward secrecy and AEAD",
    ),
    row(
        "server-cpulist server_cpulist bio-cpulist bio_cpulist oom-score-adj bind-source-addr \
         socket-mark-id",
        Noted(&["", "no", "0"]),
        "a node leaves that to the system, so set it in the service manager or the firewall",
    ),
    row(
        "appendonly appendfsync save no-appendfsync-on-rewrite stop-writes-on-bgsave-error aof-* \
         auto-aof-* rdb* sanitize-dump-payload shutdown-*",
        Needless,
        "every write is on the disks of a majority before its reply, whatever the value",
    ),
    row(
        "repl-* replica-full-sync-buffer-limit replica-ignore-* replica-lazy-flush \
         replica-read-only replica-serve-stale-data slave-ignore-maxmemory \
         slave-lazy-flush slave-read-only slave-serve-stale-data min-replicas-* \
         min-slaves-* masterauth masteruser primaryauth primaryuser \
         dual-channel-replication-enabled propagation-error-behavior import-mode \
         cluster-* slot-migration-* availability-zone",
        Needless,
        "Raft replicates the data, and every node takes writes",
    ),
    row(
        "hash-* list-* set-max-* zset-* stream-* hll-* array-* vset-* activerehashing activedefrag \
         active-* lazyfree-* lfu-* maxmemory-eviction-tenacity maxmemory-samples \
         jemalloc-bg-thread disable-thp key-memory-histograms hz dynamic-hz lookahead \
         prefetch-batch-max-size io-threads-* events-per-io-thread \
         aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist oom-score-adj-values \
         locale-collate watchdog-period key-load-delay loading-process-events-interval-bytes \
         use-exit-on-panic",
        Needless,
        "it tunes the inner workings of Redis",
    ),
    row(
        "lua-* acllog-max-len slowlog-entry-* \
         commandlog-* latency-tracking* tcp-backlog max-new-*",
        Needless,
        "this limit is fixed",
    ),
    row(
        "tls-prefer-server-ciphers tls-dh-params-file tls-session-* \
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
        "always-show-logo set-proc-title proc-title-template syslog-* log-timestamp-format \
         hide-user-data-from-log ignore-warnings crash-* extended-redis-compatibility unixsocketperm \
         unixsocketgroup rdma-* mptcp",
        Needless,
        "a node has none of these features",
    ),
];

/// Whether a list of names has this one. A name that ends with `*` stands for all that begin like it.
pub fn has_name(names: &str, name: &str) -> bool {
    names.split(' ').any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}

/// Finds the row of a setting, whose name is in lower case.
pub fn find(name: &str) -> Option<&'static SettingGroup> {
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));

    // A pattern such as `hash-*` must not hide a password whose line was joined to the one before.
    let hides_secret = SECRETS.iter().any(|secret| name != *secret && name.contains(secret));
    if !is_name || hides_secret {
        return None;
    }
    TABLE.iter().find(|row| has_name(row.names, name))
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

/// Refuses an unknown setting. It doesn't show the name, because a password may have slipped into its
/// place.
pub fn unknown(directive: &Directive) -> String {
    const MAX_TYPOS: usize = 2;
    let Directive { setting, origin, .. } = directive;
    let names =
        || TABLE.iter().flat_map(|row| row.names.split(' ')).filter(|name| !name.ends_with('*'));

    let is_joined =
        |name: &&str| setting.strip_prefix(name).is_some_and(|rest| rest.starts_with(['=', ':']));
    if let Some(name) = names().find(is_joined) {
        return origin.explain(format!("{name}: put a space between the setting and its value"));
    }

    let is_near = |name: &&str| {
        name.len().abs_diff(setting.len()) <= MAX_TYPOS
            && strsim::osa_distance(name, setting) <= MAX_TYPOS
    };
    match names().find(is_near) {
        Some(name) => origin.explain(format!("this setting is unknown; did you mean {name}?")),
        None => origin.explain(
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
