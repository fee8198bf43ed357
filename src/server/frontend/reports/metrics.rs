//! The metrics that monitoring systems read at `/metrics`, in the text format of OpenMetrics or in
//! the older one of Prometheus.
//!
//! Requests and their durations are counted in plain integers, which is cheap enough for each request.
//! Names, help texts and the state of the node are added when the metrics are read.
//!
//! # Adding a metric
//!
//! `shards_down` is an example to search for.
//!
//! 1. If the figure comes from a pure layer, add a field to `Counts` in `request`, and set it where
//!    the figure is known.
//! 2. Register it in this file, with a sentence of help. It gets the prefix `raftcache_`. End its
//!    name with its unit, such as `_seconds` or `_bytes`.
//! 3. Check its value in a test, and run `make docs`. If it appears only after some event, cause
//!    that in `all_metrics` of `tests/compatibility/manual.rs`.
//! 4. If operators have to act on it, add a rule to `tools/dist/alerts.yml`.

use std::fmt;
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use super::statistics::ErrorCounts;
use crate::os::DiskSpace;
use crate::protocol::Protocol;
use crate::protocol::node_context::ProcessUsage;
use crate::protocol::node_view::NodeView;
use crate::request::security::{LoginMode, Security};
use crate::request::warnings::{self, CATALOGUE, Warning};
use crate::request::{Counts, ErrorKind, Health, RoleName, Status};
use crate::util::format::{Format, VERSION};

type Counters<K> = HashMap<K, u64, FixedState>;

/// What the metrics show of a node besides its [`Status`].
#[derive(Default)]
pub struct NodeState<'a> {
    pub view: NodeView<'a>,
    pub usage: ProcessUsage,
    pub counts: Counts,
    pub security: Security,
    pub health: Health,
    pub disk: Option<DiskSpace>,
}

/// The counts and durations of requests and turns, since the start of the process.
pub struct Metrics {
    requests: Counters<(Protocol, &'static str)>,
    /// The last kind of request, and how many in a row aren't in `requests` yet. Most often the
    /// next request is of the same kind, which saves a lookup.
    uncounted_requests: ((Protocol, &'static str), u64),
    refused: Counters<ErrorKind>,
    pub errors: ErrorCounts,
    request_durations: RequestDurations,
    pub durations: Durations,
    /// Duration of the longest turn of the event loop.
    pub longest_turn: Duration,
}

/// The durations that the event loop and the disk thread record.
pub struct Durations {
    /// Time from the proposal of an entry to its application, for the slowest entry of each turn.
    pub commit: Histogram,
    /// Time that this node took for each turn in which it applied entries.
    pub apply: Histogram,
    /// Time to write and fsync a batch of the write-ahead log. The disk thread has a clone, which shares it.
    pub sync: Histogram,
}

/// The upper bound of the first bucket of a histogram. Each further bucket doubles it.
const FIRST_BUCKET: Duration = Duration::from_micros(16);

/// Number of buckets with an upper bound. The last bound is 8 seconds.
const BUCKETS: usize = 20;

fn bucket_bounds() -> impl Iterator<Item = f64> {
    exponential_buckets(FIRST_BUCKET.as_secs_f64(), 2.0, BUCKETS as u16)
}

fn latencies() -> Histogram {
    Histogram::new(bucket_bounds())
}

/// A histogram without a lock.
#[derive(Debug, Clone, Copy, Default)]
struct PlainHistogram {
    sum: Duration,
    /// The count of each bucket.
    counts: [u64; BUCKETS + 1],
}

/// A histogram for each protocol.
#[derive(Debug, Clone, Default)]
struct RequestDurations([PlainHistogram; Protocol::ALL.len()]);

impl EncodeMetric for RequestDurations {
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        for protocol in Protocol::ALL {
            let PlainHistogram { sum, counts } = self.0[protocol as usize];
            let buckets: Vec<_> = bucket_bounds().chain([f64::INFINITY]).zip(counts).collect();
            let label = [("protocol", protocol.name())];
            let count = counts.iter().sum();
            let mut encoder = encoder.encode_family(&label)?;
            encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), count, &buckets, None)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            requests: Counters::default(),
            uncounted_requests: ((Protocol::Text, ""), 0),
            refused: Counters::default(),
            errors: ErrorCounts::default(),
            request_durations: RequestDurations::default(),
            durations: Durations::default(),
            longest_turn: Duration::ZERO,
        }
    }
}

impl Default for Durations {
    fn default() -> Self {
        Self { commit: latencies(), apply: latencies(), sync: latencies() }
    }
}

impl Metrics {
    /// Counts a request. The names are compile-time constants, so their number is bounded.
    pub fn count_request(&mut self, protocol: Protocol, command: &'static str) {
        let (last_kind, count) = &mut self.uncounted_requests;
        if *last_kind != (protocol, command) {
            *self.requests.entry(*last_kind).or_default() += *count;
            *last_kind = (protocol, command);
            *count = 0;
        }
        *count += 1;
    }

    /// Counts a refused request.
    pub fn count_refused(&mut self, kind: ErrorKind) {
        *self.refused.entry(kind).or_default() += 1;
    }

    /// Records how long a request took.
    pub fn note_reply(&mut self, protocol: Protocol, took: Duration) {
        let PlainHistogram { sum, counts } = &mut self.request_durations.0[protocol as usize];
        let multiple = (took.as_nanos() as u64).div_ceil(FIRST_BUCKET.as_nanos() as u64);
        let bucket = BUCKETS.min(multiple.next_power_of_two().ilog2() as usize);
        counts[bucket] += 1;
        *sum += took;
    }

    /// Returns all metrics, including the state of the node.
    pub(in crate::server::frontend) fn text(
        &self,
        status: &Status,
        node: &NodeState,
        is_open_metrics: bool,
    ) -> String {
        let mut registry = Registry::with_prefix("raftcache");
        self.register_requests(&mut registry);
        self.register_results(&mut registry, &node.counts);
        register_node(&mut registry, status, node);
        let mut warnings = warnings::of_node(status);
        warnings.extend_from_slice(&node.view.records.notices);
        register_warnings(&mut registry, &warnings);
        register_counts(&mut registry, &node.counts);
        register_security(&mut registry, &node.security);
        register_peers(&mut registry, status, &node.health);

        let mut text = String::new();
        // Writing into a string can't fail.
        let _ = encode(&mut text, &registry);
        if is_open_metrics { text } else { to_prometheus_format(&text) }
    }

    fn register_results(&self, registry: &mut Registry, counts: &Counts) {
        let hits = ConstCounter::new(counts.hits);
        registry.register("keyspace_hits", "Reads of a key that found it", hits);
        let misses = ConstCounter::new(counts.misses);
        registry.register("keyspace_misses", "Reads of a key that was absent", misses);

        let errors = Family::<_, Counter>::default();
        // With this series, a query finds a rate of 0 before the first error, and not nothing.
        for (code, count) in self.errors.iter().chain([("ERR", 0)]) {
            errors.get_or_create(&[("code", code.to_owned())]).inc_by(count);
        }
        let help = "Failed commands and logins in all protocols, by the first word of RESP's error";
        registry.register("errors", help, errors);
    }

    fn register_requests(&self, registry: &mut Registry) {
        let requests = Family::<_, Counter>::default();
        let counts = self.requests.clone().into_iter().chain([self.uncounted_requests]);
        for ((protocol, command), count) in counts.filter(|&(_, count)| count > 0) {
            let labels = [("protocol", protocol.name()), ("command", command)];
            requests.get_or_create(&labels).inc_by(count);
        }
        registry.register("requests", "Requests received", requests);

        let refused = Family::<_, Counter>::default();
        // Every reason has a series, because `rate` misses the refusals that create one.
        for kind in ErrorKind::ALL {
            let count = self.refused.get(&kind).copied().unwrap_or(0);
            refused.get_or_create(&[("reason", kind.name())]).inc_by(count);
        }
        registry.register(
            "refused",
            "Requests that failed, by reason; those with the reason unknown may have taken effect",
            refused,
        );

        let entries = "Time from the proposal of an entry on this node until it is applied, for \
                       the slowest entry of each turn";
        let turns = "Time that this node took for each turn in which it applied entries";
        let syncs = "Time to write and fsync a batch of the write-ahead log";
        for (name, help, histogram) in [
            ("commit_duration", entries, &self.durations.commit),
            ("apply_duration", turns, &self.durations.apply),
            ("sync_duration", syncs, &self.durations.sync),
        ] {
            registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
        }

        let help =
            "Time from reading a request until its reply, for requests that the router handled";
        let durations = self.request_durations.clone();
        registry.register_with_unit("request_duration", help, Unit::Seconds, durations);

        let help = "Duration of the longest turn of the event loop since startup";
        seconds(registry, "longest_turn", help, self.longest_turn.as_secs_f64());
    }
}

/// Converts OpenMetrics to the text format 0.0.4 of Prometheus. There, HELP and TYPE name the whole
/// metric with its suffix, and there is no type `info`, no UNIT and no EOF.
fn to_prometheus_format(open_metrics: &str) -> String {
    let mut text = String::new();
    let mut help = "";
    for line in open_metrics.lines() {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        match words[..] {
            ["#", "HELP", _, sentence] => help = sentence,
            ["#", "TYPE", name, kind] => {
                let (suffix, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    _ => ("", kind),
                };
                text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
            }
            ["#", ..] => {}
            _ => text.extend([line, "\n"]),
        }
    }
    text
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
}

fn seconds(registry: &mut Registry, name: &str, help: &str, value: f64) {
    registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(value));
}

fn register_node(registry: &mut Registry, status: &Status, node: &NodeState) {
    let NodeState { view, usage, counts, .. } = node;
    let subscribers = counts.subscribers;
    let blocked_clients = counts.waiters + view.waiting_clients as u64;
    let info = vec![
        ("name", status.name.clone()),
        ("version", VERSION.to_owned()),
        ("cluster", format!("{:032x}", status.cluster)),
    ];
    registry.register("node", "This node", Info::new(info));

    let is_leader = u64::from(status.role == RoleName::Leader);
    for (name, help, value) in [
        ("is_leader", "1 if this node is the leader", is_leader),
        ("has_leader", "1 if this node knows a leader", u64::from(status.leader.is_some())),
        ("cluster_format", "Cluster format that this node has applied", counts.format.0.into()),
        ("max_format", "Highest cluster format that this node reads", Format::NEWEST.0.into()),
        ("raft_term", "Current term", status.term),
        ("raft_last_index", "Index of the last entry in the log", status.last),
        ("raft_durable_index", "Index of the last entry on this node's disk", status.durable),
        ("raft_commit_index", "Index of the last entry known to be committed", status.commit),
        ("raft_applied_index", "Index of the last applied entry", status.applied),
        ("members", "Members of the cluster", status.members.len() as u64),
        ("log_bytes", "Size of the write-ahead log since the last snapshot", status.log_bytes),
        (
            "disk_used_bytes",
            "Size of the log, the snapshots and the history on the disk",
            counts.disk_used_bytes,
        ),
        ("keys", "Keys stored", status.keys),
        ("memory_bytes", "Memory of the data set, as the limit counts it", status.memory_bytes),
        ("memory_limit_bytes", "Limit on the memory of the data set", status.memory_limit_bytes),
        ("resident_memory_bytes", "Memory that the process occupies", usage.resident_bytes),
        ("blocked_clients", "Clients that wait in a command", blocked_clients),
        ("blocking_keys", "Keys on which clients are blocked", counts.blocking_keys),
        ("connections", "Connected clients", view.connected_clients as u64),
        (
            "connections_limit",
            "Maximum number of connected clients",
            view.client_settings.max_clients as u64,
        ),
        ("pubsub_clients", "Clients with a subscription", subscribers.clients),
        ("pubsub_channels", "Channels of these clients", subscribers.channels),
        ("pubsub_patterns", "Patterns of these clients", subscribers.patterns),
        ("pubsub_shard_channels", "Shard channels of these clients", subscribers.shard_channels),
        ("tracking_clients", "Clients with CLIENT TRACKING", counts.tracked.clients),
        ("tracking_keys", "Keys that are tracked for them", counts.tracked.keys),
        ("tracking_prefixes", "Prefixes that are tracked for them", counts.tracked.prefixes),
        ("uptime_seconds", "Time since the process started", view.uptime.as_secs()),
        (
            "warnings",
            "Number of problems that need attention; /status lists them",
            status.warnings.len() as u64,
        ),
    ] {
        gauge(registry, name, help, value);
    }

    if let Some(disk) = node.disk {
        let help = "Space that the node may still use on the file system of its data directory";
        gauge(registry, "disk_free_bytes", help, disk.free_bytes);
        gauge(registry, "disk_size_bytes", "Size of that file system", disk.size_bytes);
    }

    let help = "Log lines that were dropped, because the log was read or written too slowly";
    registry.register("log_lines_dropped", help, ConstCounter::new(usage.dropped_log_lines));
    let help = "How far the cluster's clock is ahead of this node's wall clock";
    seconds(registry, "clock_offset", help, status.clock_offset_ms as f64 / 1000.0);
}

/// Every code has a series, so that a query finds 0 before the first warning, and not nothing.
fn register_warnings(registry: &mut Registry, warnings: &[Warning]) {
    let active = Family::<_, Gauge>::default();
    for row in CATALOGUE {
        let count = warnings.iter().filter(|warning| warning.row().kind == row.kind).count();
        let labels = [("code", row.code), ("severity", row.level.name())];
        active.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
    registry.register("active_warnings", "Number of warnings or notices with this code", active);
}

fn register_security(registry: &mut Registry, security: &Security) {
    let is_required = security.login == LoginMode::Required;
    gauge(registry, "login_required", "1 if clients need a password", is_required.into());
    let help = "Connected clients that are served without a valid password";
    gauge(registry, "anonymous_clients", help, security.anonymous_clients);
    let help = "Requests that were served without a valid password";
    registry.register("anonymous_requests", help, ConstCounter::new(security.anonymous_requests));
    if let Some(days) = security.certificate_days_left {
        let help = "Days until this node's certificate or its CA expires";
        registry.register("certificate_days_left", help, ConstGauge::new(days));
    }
}

fn register_counts(registry: &mut Registry, counts: &Counts) {
    for (name, help, value) in [
        ("elections", "Elections that this node has started", counts.elections),
        ("forwarded", "Requests forwarded to the leader, including repetitions", counts.forwarded),
        (
            "expired_keys",
            "Expired keys that this node has removed, including while it replayed its log",
            counts.expired,
        ),
        ("evicted_keys", "Keys that this node has evicted as the leader", counts.evicted),
        ("pubsub_deliveries", "Messages passed to subscribers", counts.subscribers.deliveries),
        ("snapshots_written", "Snapshots that this node has written", counts.snapshots_written),
        (
            "snapshots_installed",
            "Snapshots that this node has received and installed",
            counts.snapshots_installed,
        ),
    ] {
        registry.register(name, help, ConstCounter::new(value));
    }

    gauge(registry, "read_replicas", "Members that never vote", counts.read_replicas as u64);
    gauge(registry, "shards", "Shards in this node's map", counts.shards.max(1) as u64);
    let help = "Shards that haven't answered this node for the request timeout";
    gauge(registry, "shards_down", help, counts.shards_down);
    let help = "Slots that this node's clients can't use, because their shard is down or fenced";
    gauge(registry, "slots_unavailable", help, counts.slots_unavailable);
    let help = "1 if this node's shard waits for `cachecli shards add` or `relink`";
    gauge(registry, "shard_unlisted", help, counts.is_unlisted.into());

    let bytes = counts.last_snapshot_bytes;
    gauge(registry, "last_snapshot_bytes", "Size of the newest snapshot file", bytes);
    let took = counts.last_snapshot_took.as_secs_f64();
    seconds(registry, "last_snapshot_duration", "Time to write the last snapshot", took);
    let help = "Unix time of the last complete backup that this node knows of; 0 if there was none";
    let last_backup_ms = counts.last_backup_ms.max(counts.noted_backup_ms);
    seconds(registry, "last_backup_timestamp", help, last_backup_ms as f64 / 1000.0);
    let help = "Unix time since which this node's history has every state; 0 without --history";
    seconds(registry, "history_since_timestamp", help, counts.history_since_ms as f64 / 1000.0);

    let help = "0 if this node refuses requests because its state may be wrong, or is too large for it; see /status";
    gauge(registry, "serving", help, u64::from(counts.serves));
}

/// Registers which members respond to the leader, and how many entries each follower is behind.
fn register_peers(registry: &mut Registry, status: &Status, health: &Health) {
    let lag = Family::<_, Gauge>::default();
    let silent = Family::<_, Gauge>::default();
    for member in &status.members {
        let labels = vec![("peer", member.name.clone())];
        if health.tolerated_failures.is_some() {
            silent.get_or_create(&labels).set(health.silent_members.contains(&member.name).into());
        }
        if let Some(durable) = member.durable {
            let behind = status.last.saturating_sub(durable);
            lag.get_or_create(&labels).set(i64::try_from(behind).unwrap_or(i64::MAX));
        }
    }

    registry.register(
        "raft_peer_lag",
        "Entries that are missing on the disk of that member; only the leader knows",
        lag,
    );
    registry.register(
        "member_silent",
        "1 if the leader receives no heartbeat responses from that member",
        silent,
    );
    if let Some(count) = health.tolerated_failures {
        let help = "Further voters that may fail before writes stop";
        gauge(registry, "tolerated_failures", help, count as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::MemberInfo;

    fn member(name: &str, durable: Option<u64>) -> MemberInfo {
        MemberInfo {
            name: name.to_owned(),
            node: 1,
            peer_address: String::new(),
            client_address: String::new(),
            voter: true,
            leader: durable.is_some(),
            durable,
        }
    }

    #[test]
    fn request_durations_fall_into_the_same_buckets_as_other_durations() {
        let mut metrics = Metrics::default();
        let node = NodeState::default();
        for ns in [0, 1, 16_000, 16_001, 32_000, 48_000, 64_001, 8_000_000_000, 99_000_000_000] {
            metrics.note_reply(Protocol::Text, Duration::from_nanos(ns));
            metrics.durations.sync.observe(Duration::from_nanos(ns).as_secs_f64());
        }

        let text = metrics.text(&Status::default(), &node, true);
        let expected: Vec<_> =
            text.lines().filter(|line| line.contains("sync_duration_seconds_bucket")).collect();
        assert_eq!(expected.len(), BUCKETS + 1);
        assert!(expected[0].contains("le=\"0.000016\""), "{expected:?}");
        for line in expected {
            let line = line.replace("sync", "request").replace('}', ",protocol=\"text\"}");
            assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
        }
    }

    #[test]
    fn metrics_contain_all_counts_and_all_that_alerts_and_board_name() {
        let mut metrics = Metrics::default();
        for command in ["get", "set", "get", "get"] {
            metrics.count_request(Protocol::Resp, command);
        }
        metrics.count_refused(ErrorKind::OutOfMemory);
        metrics.note_reply(Protocol::Http, Duration::from_millis(5));

        let status = Status {
            name: "n\"1".to_owned(),
            last: 10,
            clock_offset_ms: -1500,
            members: vec![member("a", Some(7)), member("b", None)],
            ..Status::default()
        };
        let counts = Counts { evicted: 4, ..Counts::default() };
        let silent_members = vec!["a".to_owned()];
        let health = Health { silent_members, tolerated_failures: Some(2), replicas: Vec::new() };
        let security = Security { certificate_days_left: Some(9), ..Security::default() };
        let disk = Some(DiskSpace { free_bytes: 1, size_bytes: 2 });
        let node = NodeState { counts, health, security, disk, ..NodeState::default() };
        metrics.durations.sync.observe(0.001);

        let [text, classic] = [true, false].map(|is_open| metrics.text(&status, &node, is_open));
        for line in [
            "raftcache_requests_total{protocol=\"resp\",command=\"get\"} 3",
            "raftcache_refused_total{reason=\"out_of_memory\"} 1",
            "raftcache_refused_total{reason=\"disk_full\"} 0",
            "raftcache_request_duration_seconds_count{protocol=\"http\"} 1",
            "raftcache_request_duration_seconds_bucket{le=\"0.004096\",protocol=\"http\"} 0",
            "raftcache_request_duration_seconds_bucket{le=\"0.008192\",protocol=\"http\"} 1",
            "raftcache_sync_duration_seconds_count 1",
            "raftcache_raft_last_index 10",
            "raftcache_clock_offset_seconds -1.5",
            "raftcache_evicted_keys_total 4",
            "raftcache_raft_peer_lag{peer=\"a\"} 3",
            "raftcache_member_silent{peer=\"a\"} 1",
            "raftcache_member_silent{peer=\"b\"} 0",
            "raftcache_tolerated_failures 2",
            "# TYPE raftcache_keys gauge",
        ] {
            for text in [&text, &classic] {
                assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
            }
        }

        assert!(classic.contains("_info This node.\n# TYPE raftcache_node_info gauge\n"));
        assert!(classic.contains("# TYPE raftcache_evicted_keys_total counter\n"));
        assert!(!classic.contains("# UNIT") && !classic.contains("# EOF"));
        assert!(text.contains("raftcache_node_info{name=\"n\\\"1\""), "{text}");
        assert!(!text.contains("lag{peer=\"b\""));
        assert!(text.ends_with("# EOF\n"));

        let is_in_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
        let known: Vec<_> =
            classic.lines().flat_map(|line| line.split([' ', '{']).next()).collect();
        let alerts = include_str!("../../../../tools/dist/alerts.yml");
        for file in [alerts, include_str!("../../../../tools/dist/grafana.json")] {
            let words = file.split(|character| !is_in_name(character));
            let names: Vec<_> = words.filter(|word| word.starts_with("raftcache_")).collect();
            assert!(names.len() > 10);
            for name in &names {
                assert!(known.contains(name), "{name} is not a metric");
            }
        }
    }
}
