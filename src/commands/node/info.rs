//! INFO: the node's state in the form that monitoring tools for Redis read.

use std::fmt::{self, Display, Write as _};

use super::role::{Endpoint, MasterLink, Role};
use super::sentinel::{named_master, other_sentinels};
use crate::acl::Login;
use crate::commands::context::node_context::NodeContext;
use crate::commands::context::node_view::{NodeView, Records};
use crate::commands::context::statistics::{CommandStatistics, PERCENTILES};
use crate::commands::plan::{Continuation, Invocation, Plan, PlanResult, ShownToScript, Spec};
use crate::commands::reply::shape::integer;
use crate::commands::reply::writer::ReplyWriter;
use crate::commands::state::{Port, REDIS_VERSION};
use crate::request::directory::{Listed, host_and_port, long_id};
use crate::request::syntax::SYNTAX;
use crate::request::{Answer, Availability, Command, Counts, DATABASES, Request, Status, Value};
use crate::types::{Args, commands};

commands! {
    static COMMANDS: [Spec];

    group "server"
    /// Describes the node.
    "INFO [section ...]"
    "info" -1 [LOCAL AT_EXEC FOR_SENTINELS FOR_GUESTS] [Dangerous] => info, at_exec: |_| count_keys(),
        in_script: Some(info_in_script);
}

/// The maximum number of arguments of INFO.
const MAX_SECTIONS: usize = 64;

/// Everything that INFO shows.
struct InfoFacts<'a> {
    node: &'a dyn NodeContext,
    view: NodeView<'a>,
    counts: Counts,
    /// The number of requests before this INFO.
    requests: u64,
    /// The figures about each command before it, if a section needs them.
    commands: &'a [CommandStatistics],
    port: Port,
    status: &'a Status,
    /// The answers to [`count_keys`].
    key_counts: &'a [Answer],
}

/// The title of each section, and the function that appends its fields.
type Section = (&'static str, fn(&InfoFacts<'_>, &mut String));

const SECTIONS: [Section; 14] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", |_, _| ()),
    ("Commandstats", command_stats),
    ("Errorstats", error_stats),
    ("Latencystats", latency_stats),
    ("Cluster", cluster),
    ("Raftcache", raftcache),
    ("Keyspace", keyspace),
];

/// The sections at the sentinel port.
const SENTINEL_SECTIONS: [Section; 5] = [
    ("Server", server),
    ("Clients", clients),
    ("Stats", stats),
    ("CPU", cpu),
    ("Sentinel", sentinel),
];

/// The sections for a client that only `--sentinel-access open` lets run INFO.
const GUEST_SECTIONS: [Section; 1] = [("Sentinel", sentinel)];

/// The sections with a line for each command. INFO has them only on request.
const ABOUT_COMMANDS: [&str; 2] = ["Commandstats", "Latencystats"];

fn info(call: &mut Invocation<'_>) -> PlanResult {
    if call.len() > MAX_SECTIONS {
        return Err(SYNTAX);
    }

    let is_named = |name| (1..call.len()).any(|i| call.is(i, name));
    let is_default = call.len() == 1 || is_named("default");
    let is_wanted = |(title, _): &Section| {
        let is_usual = !ABOUT_COMMANDS.contains(title);
        is_named(title) || is_named("all") || is_named("everything") || (is_default && is_usual)
    };
    let port = call.state.port;
    let sections: Vec<Section> = offered_sections(call).iter().copied().filter(is_wanted).collect();

    // As in Redis, INFO doesn't count itself.
    let requests = call.node.view().records.counts.requests;
    let lists_commands = sections.iter().any(|(title, _)| ABOUT_COMMANDS.contains(title));
    let commands = if lists_commands { call.node.command_statistics() } else { Vec::new() };

    let write = move |status: &Status,
                      key_counts: &[Answer],
                      node: &dyn NodeContext,
                      out: &mut ReplyWriter<'_>| {
        let view = node.view();
        let counts = node.counts();
        let facts = InfoFacts {
            node,
            view,
            counts,
            requests,
            commands: &commands,
            port,
            status,
            key_counts,
        };

        let mut text = String::new();
        for (title, append_fields) in &sections {
            put_title(&mut text, title);
            append_fields(&facts, &mut text);
        }
        out.verbatim(&text);
    };
    Ok(Plan::Request((Request::Status, Continuation::Info(Box::new(write), None))))
}

fn offered_sections(call: &Invocation<'_>) -> &'static [Section] {
    if call.state.port != Port::Sentinel {
        return &SECTIONS;
    }
    let users = call.node.view().users;
    let needs_login = !users.user_of(Login::ANONYMOUS).is_ok_and(|user| user.may_run(call.spec));
    if needs_login && call.node.is_sentinel_guest() { &GUEST_SECTIONS } else { &SENTINEL_SECTIONS }
}

/// The title of each section that a script can have, and the function that appends its fields.
type ScriptSection = (&'static str, fn(&ShownToScript, &mut String));

/// A script learns the few fields that libraries test.
const SCRIPT_SECTIONS: [ScriptSection; 3] = [
    ("Server", |&ShownToScript { node, run, .. }, text| {
        // The id changes with the leader's process.
        let run_id = format!("{node:032x}{:08x}", run as u32);
        put(text, &[("redis_version", &REDIS_VERSION), ("run_id", &run_id)]);
    }),
    ("Memory", |&ShownToScript { used_bytes, limit, .. }, text| {
        put_sizes(text, &[("used_memory", used_bytes.max(1)), ("maxmemory", limit.bytes)]);
        put(text, &[("maxmemory_policy", &limit.eviction.name())]);
    }),
    ("Replication", |_, text| put(text, &[("role", &"master")])),
];

fn info_in_script(shown: &ShownToScript, args: &Args) -> Value {
    let is_named = |name| (1..args.len()).any(|place| args.is(place, name));
    let is_offered = |title| SCRIPT_SECTIONS.iter().any(|&(offered, _)| offered == title);
    let mut titles = SECTIONS.iter().map(|&(title, _)| title);
    if let Some(title) = titles.find(|&title| is_named(title) && !is_offered(title)) {
        let title = title.to_lowercase();
        return Value::Error(format!(
            "ERR a script can't have the section {title} of INFO, but only server, memory and \
             replication: call INFO outside of the script"
        ));
    }

    let wants_all = args.len() == 1 || ["default", "all", "everything"].into_iter().any(is_named);
    let mut text = String::new();
    for (title, append_fields) in SCRIPT_SECTIONS {
        if wants_all || is_named(title) {
            put_title(&mut text, title);
            append_fields(shown, &mut text);
        }
    }
    Value::Bytes(text.into())
}

/// Begins a section. An empty line separates it from the last one.
fn put_title(text: &mut String, title: &str) {
    let separator = if text.is_empty() { "" } else { "\r\n" };
    let _ = write!(text, "{separator}# {title}\r\n");
}

/// Returns commands that count the keys of each database, and those with a TTL.
pub fn count_keys() -> Vec<Command> {
    let counts = |db| [Command::Count { db }, Command::CountExpiring { db }];
    (0..DATABASES).flat_map(counts).collect()
}

fn put(text: &mut String, fields: &[(&str, &dyn Display)]) {
    for (name, value) in fields {
        let _ = write!(text, "{name}:{value}\r\n");
    }
}

/// Appends each size twice: in bytes, and for people.
fn put_sizes(text: &mut String, sizes: &[(&str, u64)]) {
    for &(name, bytes) in sizes {
        put(text, &[(name, &bytes), (&format!("{name}_human"), &Human(bytes))]);
    }
}

/// Appends counts of things that raftcache doesn't have. Dashboards expect the fields anyway.
fn put_zeros(text: &mut String, names: &str) {
    for name in names.split(' ') {
        put(text, &[(name, &0)]);
    }
}

fn server(InfoFacts { view, status, port, .. }: &InfoFacts<'_>, text: &mut String) {
    let uptime_s = view.uptime.as_secs();
    let fields: &[(_, &dyn Display)] = &[
        ("redis_version", &REDIS_VERSION),
        ("redis_mode", &port.mode()),
        ("raftcache_version", &env!("CARGO_PKG_VERSION")),
        ("raftcache_debug_build", &u8::from(crate::util::format::IS_DEBUG_BUILD)),
        ("os", &std::env::consts::OS),
        ("arch_bits", &usize::BITS),
        ("process_id", &view.process_id),
        // Some tools check that the id has 40 digits, as in Redis.
        ("run_id", &format_args!("{:032x}{:08x}", status.node, view.process_id)),
        ("tcp_port", &view.port),
        ("server_time_usec", &status.log_time_ms.saturating_mul(1000)),
        ("uptime_in_seconds", &uptime_s),
        ("uptime_in_days", &(uptime_s / 86_400)),
        ("config_file", &""),
        ("io_threads_active", &u8::from(view.io_threads > 1)),
    ];
    put(text, fields);
}

fn clients(InfoFacts { node, view, counts, .. }: &InfoFacts<'_>, text: &mut String) {
    let watches = node.watch_counts();
    let fields: &[(_, &dyn Display)] = &[
        ("connected_clients", &view.connected_clients),
        ("maxclients", &view.client_settings.max_clients),
        ("tracking_clients", &counts.tracked.clients),
        ("pubsub_clients", &counts.subscribers.clients),
        ("watching_clients", &watches.clients),
        ("total_watched_keys", &watches.keys),
        ("total_blocking_keys", &counts.blocking_keys),
        ("blocked_clients", &(counts.waiters + view.waiting_clients as u64)),
    ];
    put(text, fields);
}

fn memory(InfoFacts { node, view, counts, status, .. }: &InfoFacts<'_>, text: &mut String) {
    let usage = node.usage();
    let used_bytes = status.memory_bytes;
    let resident_bytes = usage.resident_bytes;
    // Redis never reports 0, so dashboards divide by this figure.
    let shown_bytes = used_bytes.max(1);
    let sizes = [
        ("used_memory", shown_bytes),
        ("used_memory_rss", resident_bytes),
        ("used_memory_peak", counts.peak_memory_bytes.max(shown_bytes)),
        ("total_system_memory", usage.system_bytes),
        ("used_memory_lua", 0),
        ("maxmemory", counts.memory.bytes),
    ];
    put_sizes(text, &sizes);

    // An empty data set takes no memory at all, so it has no ratio.
    let ratio = if used_bytes == 0 { 1.0 } else { resident_bytes as f64 / used_bytes as f64 };
    let fields: &[(_, &dyn Display)] = &[
        ("maxmemory_policy", &counts.memory.eviction.name()),
        ("used_memory_dataset", &used_bytes),
        ("raft_weight", &counts.weight_bytes),
        ("raft_weight_limit", &counts.weight_limit_bytes),
        ("mem_fragmentation_ratio", &format_args!("{ratio:.2}")),
        ("mem_fragmentation_bytes", &resident_bytes.saturating_sub(used_bytes)),
        ("mem_clients_normal", &view.buffered_bytes),
        ("number_of_cached_scripts", &counts.scripts.scripts),
        ("number_of_functions", &counts.scripts.functions),
        ("number_of_libraries", &counts.scripts.libraries),
    ];
    put(text, fields);
}

/// Every acknowledged write is on disk, so no change is unsaved. But no dump.rdb is written, so the time
/// of the last save stays at the start, as in a Redis with `save ""`.
fn persistence(InfoFacts { node, view, status, .. }: &InfoFacts<'_>, text: &mut String) {
    let fields: &[(_, &dyn Display)] = &[
        ("loading", &u8::from(node.availability() == Availability::Loading)),
        ("rdb_last_save_time", &view.started_s),
        ("rdb_last_bgsave_status", &"ok"),
        ("aof_enabled", &1),
        ("aof_last_bgrewrite_status", &"ok"),
        // A node exits if a write to its write-ahead log fails.
        ("aof_last_write_status", &"ok"),
        ("aof_current_size", &status.log_bytes),
    ];
    put(text, fields);
    put_zeros(text, "async_loading rdb_changes_since_last_save rdb_bgsave_in_progress");
    put_zeros(text, "aof_rewrite_in_progress aof_rewrite_scheduled");
}

fn stats(InfoFacts { node, view, counts, requests, .. }: &InfoFacts<'_>, text: &mut String) {
    let Records { counts: clients, counts_at_reset, denials, .. } = view.records;
    let since_reset =
        |count: fn(&Counts) -> u64| count(counts).saturating_sub(count(counts_at_reset));
    let errors = node.error_counts();
    let fields: &[(_, &dyn Display)] = &[
        ("total_connections_received", &clients.connections),
        ("total_commands_processed", requests),
        ("instantaneous_ops_per_sec", &clients.requests_per_s),
        ("total_net_input_bytes", &clients.received_bytes),
        ("total_net_output_bytes", &clients.sent_bytes),
        ("rejected_connections", &clients.refused_connections),
        ("total_error_replies", &errors.iter().map(|(_, count)| count).sum::<u64>()),
        ("keyspace_hits", &since_reset(|counts| counts.hits)),
        ("keyspace_misses", &since_reset(|counts| counts.misses)),
        ("expired_keys", &since_reset(|counts| counts.expired)),
        ("expired_subkeys", &since_reset(|counts| counts.expired_members)),
        ("evicted_keys", &since_reset(|counts| counts.evicted)),
        ("evicted_clients", &clients.evicted_clients),
        ("evicted_scripts", &since_reset(|counts| counts.evicted_scripts)),
        ("client_output_buffer_limit_disconnections", &clients.slow_readers),
        ("tracking_total_keys", &counts.tracked.keys),
        ("tracking_total_items", &counts.tracked.items),
        ("tracking_total_prefixes", &counts.tracked.prefixes),
        ("pubsub_channels", &counts.subscribers.channels),
        ("pubsub_patterns", &counts.subscribers.patterns),
        ("pubsubshard_channels", &counts.subscribers.shard_channels),
        ("acl_access_denied_auth", &denials.counts.logins),
        ("acl_access_denied_cmd", &denials.counts.commands),
        ("acl_access_denied_key", &denials.counts.keys),
        ("acl_access_denied_channel", &denials.counts.channels),
    ];
    put(text, fields);
    put_zeros(text, "total_forks latest_fork_usec");
}

fn replication(facts @ InfoFacts { view, port, status, .. }: &InfoFacts<'_>, text: &mut String) {
    match &Role::of(view.directory, *port) {
        Role::Master(replicas) => put_master(replicas, text),
        Role::Replica(master) => put_replica(master, facts, text),
    }
    let id = long_id(status.cluster);
    put(text, &[("master_replid", &id), ("master_repl_offset", &status.commit)]);
}

fn put_master(replicas: &[(Endpoint<'_>, &Listed)], text: &mut String) {
    put(text, &[("role", &"master"), ("connected_slaves", &replicas.len())]);
    for (number, (Endpoint { host, port }, member)) in replicas.iter().enumerate() {
        let state = if member.serves() { "online" } else { "send_bulk" };
        let offset = member.durable;
        let lag = member.silence.as_secs();
        let line = format!("ip={host},port={port},state={state},offset={offset},lag={lag}");
        put(text, &[(&format!("slave{number}"), &line)]);
    }
}

fn put_replica(master: &Endpoint<'_>, facts: &InfoFacts<'_>, text: &mut String) {
    let InfoFacts { status, port, .. } = facts;
    let directory = facts.view.directory;
    let link = MasterLink::of(directory, status);
    let fields: &[(_, &dyn Display)] = &[
        ("role", &"slave"),
        ("master_host", &master.host),
        ("master_port", &master.port),
        ("master_link_status", if link == MasterLink::Up { &"up" } else { &"down" }),
        ("master_last_io_seconds_ago", if link == MasterLink::Down { &-1 } else { &0 }),
        ("master_sync_in_progress", &u8::from(link == MasterLink::Syncing)),
        ("slave_read_repl_offset", &status.last),
        ("slave_repl_offset", &status.applied),
        // The priority 0 says that no failover promotes it.
        ("slave_priority", if directory.is_of_read_replica { &0 } else { &100 }),
        // At the usual port, writes are forwarded.
        ("slave_read_only", &u8::from(*port == Port::Cluster)),
        ("replica_announced", &1),
        ("connected_slaves", &0),
    ];
    put(text, fields);
}

fn sentinel(InfoFacts { node, view, port, .. }: &InfoFacts<'_>, text: &mut String) {
    let directory = view.directory;
    let master = named_master(directory, node.availability());
    put(text, &[("sentinel_masters", &u8::from(master.is_some()))]);
    put_zeros(text, "sentinel_tilt sentinel_running_scripts sentinel_scripts_queue_length");

    let Some(master) = master else { return };
    let sentinels = 1 + other_sentinels(directory, *port).len();
    let name = &directory.name;
    let (host, port) = host_and_port(&master.address);
    let status = if master.serves() { "ok" } else { "sdown" };
    let replicas = directory.read_replicas().count();
    let state = format!(
        "name={name},status={status},address={host}:{port},slaves={replicas},sentinels={sentinels}"
    );
    put(text, &[("master0", &state)]);
}

fn cpu(InfoFacts { node, .. }: &InfoFacts<'_>, text: &mut String) {
    let usage = node.usage();
    let system = format!("{:.6}", usage.system_time.as_secs_f64());
    let user = format!("{:.6}", usage.user_time.as_secs_f64());
    put(text, &[("used_cpu_sys", &system), ("used_cpu_user", &user)]);
}

fn command_stats(facts: &InfoFacts<'_>, text: &mut String) {
    for command in facts.commands {
        let CommandStatistics { name, calls, time, rejected_calls, failed_calls, .. } = command;
        let micros = time.as_micros();
        let per_call = if *calls == 0 { 0.0 } else { time.as_secs_f64() * 1e6 / *calls as f64 };
        let _ = write!(
            text,
            "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={per_call:.2},\
             rejected_calls={rejected_calls},failed_calls={failed_calls}\r\n"
        );
    }
}

fn error_stats(facts: &InfoFacts<'_>, text: &mut String) {
    for (code, count) in facts.node.error_counts() {
        let _ = write!(text, "errorstat_{code}:count={count}\r\n");
    }
}

fn latency_stats(facts: &InfoFacts<'_>, text: &mut String) {
    for command in facts.commands {
        let Some(times) = command.percentiles else { continue };
        let fields = PERCENTILES.iter().zip(times);
        let fields =
            fields.map(|(share, time)| format!("p{share}={:.3}", time.as_secs_f64() * 1e6));
        let fields = Vec::from_iter(fields).join(",");
        let _ = write!(text, "latency_percentiles_usec_{}:{fields}\r\n", command.name);
    }
}

fn cluster(facts: &InfoFacts<'_>, text: &mut String) {
    put(text, &[("cluster_enabled", &u8::from(facts.port == Port::Cluster))]);
}

fn raftcache(InfoFacts { view, counts, status, .. }: &InfoFacts<'_>, text: &mut String) {
    let fields: &[(_, &dyn Display)] = &[
        ("raft_node", &status.name),
        ("raft_role", &status.role.name()),
        ("raft_leader", &status.leader.as_deref().unwrap_or_default()),
        ("raft_term", &status.term),
        ("raft_commit", &status.commit),
        ("raft_applied", &status.applied),
        ("raft_members", &status.members.len()),
        ("raft_member_state", &view.directory.state_of(status.node).name()),
        ("raft_history_since", &(counts.history_since_ms / 1000)),
        ("raft_disk_used", &counts.disk_used_bytes),
    ];
    put(text, fields);
    if let Some(free_bytes) = counts.disk_free_bytes {
        put(text, &[("raft_disk_free", &free_bytes)]);
    }
    view.records.guards.write_info(text);
    for (number, notice) in view.records.notices.iter().enumerate() {
        let _ =
            write!(text, "raft_notice{number}:{}\r\n", notice.text().replace(['\r', '\n'], " "));
    }
}

fn keyspace(facts: &InfoFacts<'_>, text: &mut String) {
    let (pairs, _) = facts.key_counts.as_chunks();
    for (db, [keys, expiring]) in pairs.iter().enumerate() {
        let keys = integer(keys);
        let expiring = integer(expiring);
        if keys > 0 {
            let hashes = facts.counts.expiring_collections[db];
            let _ = write!(
                text,
                "db{db}:keys={keys},expires={expiring},avg_ttl=0,subexpiry={hashes}\r\n"
            );
        }
    }
}

/// A number of bytes, formatted as Redis does.
struct Human(u64);

impl Display for Human {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 4] =
            [(1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
        match UNITS.into_iter().find(|&(bytes, _)| self.0 >= bytes) {
            Some((bytes, unit)) => write!(f, "{:.2}{unit}", self.0 as f64 / bytes as f64),
            None => write!(f, "{}B", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_in_redis() {
        let human = |bytes| Human(bytes).to_string();
        assert_eq!([0, 1023, 1024, 1536].map(human), ["0B", "1023B", "1.00K", "1.50K"]);
        assert_eq!(human(5 << 30), "5.00G");
        assert_eq!(human(u64::MAX), "16777216.00T");
    }
}
