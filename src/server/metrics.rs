//! The metrics that monitoring systems read at `/metrics`, in the text format of OpenMetrics.
//!
//! Requests are counted in plain integers, because only the event loop's thread counts them.
//! Durations are recorded in histograms, which the disk thread can use, too. Names, help texts and
//! the state of the node are added when the metrics are read.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use crate::format::{Format, VERSION};
use crate::group::Counts;
use crate::protocol::Protocol;
use crate::protocol::node_context::NodeInfo;
use crate::request::{ErrorKind, RoleName, Status};

type Counters<K> = RefCell<HashMap<K, u64, FixedState>>;

type Label = [(&'static str, &'static str); 1];

type Labels = Vec<(&'static str, String)>;

/// Counts and durations since the start of the process.
pub struct Metrics {
    requests: Counters<(Protocol, &'static str)>,
    refused: Counters<ErrorKind>,
    request_durations: Family<Label, Histogram, fn() -> Histogram>,
    /// The same histograms, for access without a lookup.
    request_duration: [(Protocol, Histogram); 4],
    /// Time from the proposal of an entry to its application, for the slowest entry of each turn.
    pub commit: Histogram,
    /// Time that the replica took for each turn in which it applied entries.
    pub apply: Histogram,
    /// Duration of the longest turn of the event loop.
    pub longest_turn: Cell<Duration>,
    /// Time to write and fsync a batch of the journal. The disk thread records it.
    pub sync: Histogram,
}

/// A histogram from 16 microseconds to 8 seconds.
fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(16e-6, 2.0, 20))
}

impl Default for Metrics {
    fn default() -> Self {
        let request_durations = Family::new_with_constructor(latencies as fn() -> Histogram);
        let request_duration = Protocol::ALL.map(|protocol| {
            let label = [("protocol", protocol.name())];
            (protocol, request_durations.get_or_create(&label).clone())
        });
        Self {
            requests: RefCell::default(),
            refused: RefCell::default(),
            request_durations,
            request_duration,
            commit: latencies(),
            apply: latencies(),
            longest_turn: Cell::default(),
            sync: latencies(),
        }
    }
}

impl Metrics {
    /// Counts a request. The names are constants of this program, so their number is bounded.
    pub fn count_request(&self, protocol: Protocol, command: &'static str) {
        *self.requests.borrow_mut().entry((protocol, command)).or_default() += 1;
    }

    /// Counts a refused request.
    pub fn count_refused(&self, kind: ErrorKind) {
        *self.refused.borrow_mut().entry(kind).or_default() += 1;
    }

    /// Records how long a request took.
    pub fn note_reply(&self, protocol: Protocol, took: Duration) {
        let histogram = self.request_duration.iter().find(|(known, _)| *known == protocol);
        if let Some((_, histogram)) = histogram {
            histogram.observe(took.as_secs_f64());
        }
    }

    /// Returns all metrics, including the state of the node.
    pub fn text(&self, status: &Status, node_info: &NodeInfo, counts: &Counts) -> String {
        let mut registry = Registry::with_prefix("raftcache");
        self.register_requests(&mut registry);
        register_node(&mut registry, status, node_info);
        register_counts(&mut registry, counts);
        register_peers(&mut registry, status);
        let mut text = String::new();
        // Writing into a string can't fail.
        let _ = encode(&mut text, &registry);
        text
    }

    fn register_requests(&self, registry: &mut Registry) {
        let requests = Family::<Labels, Counter>::default();
        for (&(protocol, command), &count) in self.requests.borrow().iter() {
            let labels =
                vec![("protocol", protocol.name().to_owned()), ("command", command.to_owned())];
            requests.get_or_create(&labels).inc_by(count);
        }
        registry.register("requests", "Requests received", requests);
        let refused = Family::<Labels, Counter>::default();
        for (&kind, &count) in self.refused.borrow().iter() {
            refused.get_or_create(&vec![("reason", kind.name().to_owned())]).inc_by(count);
        }
        registry.register(
            "refused",
            "Requests that failed, by reason; those with the reason unknown may have taken effect",
            refused,
        );
        let entries = "Time from the proposal of an entry on this node until it is applied, for the slowest entry of each turn";
        let turns = "Time that the replica took for each turn in which it applied entries";
        let syncs = "Time to write and fsync a batch of the journal";
        for (name, help, histogram) in [
            ("commit_duration", entries, &self.commit),
            ("apply_duration", turns, &self.apply),
            ("sync_duration", syncs, &self.sync),
        ] {
            registry.register_with_unit(name, help, Unit::Seconds, histogram.clone());
        }
        let reads =
            "Time from reading a request until its reply, for requests that the replica executed";
        let durations = self.request_durations.clone();
        registry.register_with_unit("request_duration", reads, Unit::Seconds, durations);
        let help = "Duration of the longest turn of the event loop since the start";
        seconds(registry, "longest_turn", help, self.longest_turn.get().as_secs_f64());
    }
}

fn gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
}

fn seconds(registry: &mut Registry, name: &str, help: &str, value: f64) {
    registry.register_with_unit(name, help, Unit::Seconds, ConstGauge::new(value));
}

fn register_node(registry: &mut Registry, status: &Status, node_info: &NodeInfo) {
    let info: Labels = vec![
        ("name", status.name.clone()),
        ("version", VERSION.to_owned()),
        ("cluster", format!("{:032x}", status.cluster)),
    ];
    registry.register("node", "This node", Info::new(info));
    let is_leader = u64::from(status.role == RoleName::Leader);
    for (name, help, value) in [
        ("is_leader", "1 if this node is the leader", is_leader),
        ("has_leader", "1 if this node knows a leader", u64::from(status.leader.is_some())),
        ("cluster_format", "Cluster format that this node has applied", node_info.format.0.into()),
        ("max_format", "Highest cluster format that this node reads", Format::NEWEST.0.into()),
        ("raft_term", "Current term", status.term),
        ("raft_last_index", "Index of the last entry in the log", status.last),
        ("raft_durable_index", "Index of the last entry on this node's disk", status.durable),
        ("raft_commit_index", "Index of the last entry known to be committed", status.commit),
        ("raft_applied_index", "Index of the last applied entry", status.applied),
        ("members", "Members of the cluster", status.members.len() as u64),
        ("log_bytes", "Size of the journal since the last snapshot", status.log_bytes),
        ("keys", "Keys stored", status.keys),
        ("memory_bytes", "Memory of the data set, as the limit counts it", status.memory_bytes),
        ("memory_limit_bytes", "Limit on the memory of the data set", status.memory_limit_bytes),
        ("resident_memory_bytes", "Memory that the process occupies", node_info.resident_bytes),
        ("connections", "Connected clients", node_info.clients),
        ("connections_limit", "Maximum number of connected clients", node_info.clients_limit),
        ("uptime_seconds", "Time since the process started", node_info.uptime_s),
        (
            "warnings",
            "Number of problems that need attention; /status lists them",
            status.warnings.len() as u64,
        ),
    ] {
        gauge(registry, name, help, value);
    }
    let help = "How far the cluster's clock is ahead of this node's wall clock";
    seconds(registry, "clock_offset", help, status.clock_offset_ms as f64 / 1000.0);
}

fn register_counts(registry: &mut Registry, counts: &Counts) {
    for (name, help, value) in [
        ("elections", "Elections that this node has started", counts.elections),
        ("forwarded", "Requests forwarded to the leader, including repetitions", counts.forwarded),
        (
            "expired_keys",
            "Expired keys that this node has removed, also while it replayed its log",
            counts.expired,
        ),
        ("evicted_keys", "Keys that this node has evicted as the leader", counts.evicted),
        ("snapshots_written", "Snapshots that this node has written", counts.snapshots_written),
        (
            "snapshots_installed",
            "Snapshots that this node has received and installed",
            counts.snapshots_installed,
        ),
    ] {
        registry.register(name, help, ConstCounter::new(value));
    }
    let bytes = counts.last_snapshot_bytes;
    gauge(registry, "last_snapshot_bytes", "Size of the newest snapshot file", bytes);
    let took = counts.last_snapshot_took.as_secs_f64();
    seconds(registry, "last_snapshot_duration", "Time to write the last snapshot", took);
    let help = "0 if this node refuses requests because its state may be wrong; see /status";
    gauge(registry, "serving", help, u64::from(counts.serves));
}

/// Registers how many entries each follower is behind, which only the leader knows.
fn register_peers(registry: &mut Registry, status: &Status) {
    let lag = Family::<Labels, Gauge>::default();
    for member in &status.members {
        if let Some(durable) = member.durable {
            let behind = status.last.saturating_sub(durable);
            let labels = vec![("peer", member.name.clone())];
            lag.get_or_create(&labels).set(i64::try_from(behind).unwrap_or(i64::MAX));
        }
    }
    registry.register(
        "raft_peer_lag",
        "Entries that are missing on the disk of that member; only the leader knows",
        lag,
    );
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
    fn metrics_contain_all_counts() {
        let metrics = Metrics::default();
        (0..3).for_each(|_| metrics.count_request(Protocol::Resp, "get"));
        metrics.count_refused(ErrorKind::OutOfMemory);
        metrics.note_reply(Protocol::Http, Duration::from_millis(5));
        metrics.sync.observe(0.001);
        let status = Status {
            name: "n\"1".to_owned(),
            last: 10,
            clock_offset_ms: -1500,
            members: vec![member("a", Some(7)), member("b", None)],
            ..Status::default()
        };
        let counts = Counts { evicted: 4, ..Counts::default() };
        let text = metrics.text(&status, &NodeInfo::default(), &counts);
        for line in [
            "raftcache_requests_total{protocol=\"resp\",command=\"get\"} 3",
            "raftcache_refused_total{reason=\"out_of_memory\"} 1",
            "raftcache_request_duration_seconds_count{protocol=\"http\"} 1",
            "raftcache_request_duration_seconds_bucket{le=\"0.004096\",protocol=\"http\"} 0",
            "raftcache_request_duration_seconds_bucket{le=\"0.008192\",protocol=\"http\"} 1",
            "raftcache_sync_duration_seconds_count 1",
            "raftcache_raft_last_index 10",
            "raftcache_clock_offset_seconds -1.5",
            "raftcache_evicted_keys_total 4",
            "raftcache_raft_peer_lag{peer=\"a\"} 3",
            "# TYPE raftcache_keys gauge",
        ] {
            assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
        }
        assert!(text.contains("raftcache_node_info{name=\"n\\\"1\""), "{text}");
        assert!(!text.contains("peer=\"b\""));
        assert!(text.ends_with("# EOF\n"));
    }
}
