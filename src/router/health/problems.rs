//! Collects the problems of the members, and from format 3 on tells the other members about them.
//!
//! Each node looks at itself, a leader also at its followers, and the server adds the results of
//! its checks. A node that sees no problem sends nothing, so what isn't reported counts as healthy.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::format::Feature;
use crate::group::{Group, PeerMessage};
use crate::raft::{Index, NodeId, Raft, Time};
use crate::request::warnings::{self, Warning};
use crate::request::{Problem, Severity};

/// A member that needs this long to store an entry doesn't count.
pub const STALLED_AFTER: Duration = Duration::from_secs(3);

/// A member that lags, and needs this long to store an entry, suspects its disk.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// The time between two looks at the members.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// A report is repeated after this time, and forgotten after the second one.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The problem of a member that doesn't store.
pub fn stalled(raft: &Raft, node: NodeId) -> Problem {
    broken(node, &warnings::member_disk_stalled(raft.name_of(node)))
}

/// The problem of a member whose link doesn't deliver the entries.
fn not_receiving(raft: &Raft, node: NodeId) -> Problem {
    broken(node, &warnings::link_slow(raft.name_of(node)))
}

/// The problem of a member that doesn't answer.
pub fn unresponsive(raft: &Raft, node: NodeId) -> Problem {
    absent(raft, node, "doesn't respond to the leader")
}

/// The problem of a member that doesn't count, for the reason in the warning.
fn broken(node: NodeId, warning: &Warning) -> Problem {
    Problem::new([node.0; 2], Severity::Broken, warning.text())
}

/// The problem of a member that is down or catches up. The text continues its name.
fn absent(raft: &Raft, node: NodeId, text: &str) -> Problem {
    Problem::new([node.0; 2], Severity::Absent, &format!("{} {text}", raft.name_of(node)))
}

/// The problems that this node sees, and those that it was told.
#[derive(Debug, Default)]
pub struct Problems {
    /// The results of the server's checks.
    pub checked: Vec<Problem>,
    /// The followers of this node whose links are broken, and that have stopped answering.
    pub gone: Vec<NodeId>,
    /// For each member that this node watches: an entry that it has to store, and since when.
    awaited: BTreeMap<NodeId, (Index, Time)>,
    /// The last report of each member, and its time.
    reports: BTreeMap<NodeId, (Vec<Problem>, Time)>,
    sent: (Vec<Problem>, Time),
    look_at: Time,
    is_ready: bool,
}

impl Problems {
    pub fn on_report(&mut self, raft: &Raft, now: Time, from: NodeId, problems: &[Problem]) {
        if raft.membership().contains(from) {
            self.reports.insert(from, (problems.to_vec(), now));
        }
    }

    /// Follows the disks. Returns the report for the other members, if one is due.
    pub fn advance(&mut self, group: &Group, now: Time, is_ready: bool) -> Option<PeerMessage> {
        if now < self.look_at && is_ready == self.is_ready {
            return None;
        }
        (self.look_at, self.is_ready) = (now + LOOK_INTERVAL, is_ready);
        self.reports.retain(|_, (_, at)| now < *at + REPORT_LIFETIME);
        let (raft, last) = (group.raft(), group.raft().last().index);
        let next = |(node, _)| {
            let durable = match node == raft.id() {
                true => raft.durable_index(),
                false if raft.heard_lately(node, now) => raft.durable_at(node).unwrap_or(Index(0)),
                false => return None,
            };
            let lacking = self.awaited.get(&node).filter(|it| durable < it.0.min(last));
            Some((node, lacking.copied().unwrap_or((last, now))))
        };
        self.awaited = raft.membership().iter().filter_map(next).collect();
        let seen = self.seen(group, now);
        let is_repeated = !seen.is_empty() && now >= self.sent.1 + REPEAT_INTERVAL;
        ((is_repeated || seen != self.sent.0) && group.fsm().format().has(Feature::ProblemReports))
            .then(|| {
                self.sent = (seen.clone(), now);
                PeerMessage::Problems(seen)
            })
    }

    fn seen(&self, group: &Group, now: Time) -> Vec<Problem> {
        let raft = group.raft();
        let problem_of = |(&node, &(awaited, since)): (&NodeId, &(Index, Time))| {
            let is_own_fault = node == raft.id() && !group.serves();
            Some(if is_own_fault && raft.membership().is_read_replica(node) {
                // It may only be too small for the data.
                broken(node, &warnings::read_replica_not_serving(raft.name_of(node)))
            } else if raft.has_rolled_back(node) || is_own_fault {
                broken(node, &warnings::member_not_serving(raft.name_of(node)))
            } else if raft.is_full(node) {
                broken(node, &warnings::member_disk_full(raft.name_of(node)))
            } else if now >= since + STALLED_AFTER && raft.membership().is_voter(node) {
                if raft.awaits_delivery(node, awaited) {
                    not_receiving(raft, node)
                } else {
                    stalled(raft, node)
                }
            } else if node == raft.id() && group.is_behind_leader() {
                let has_work = group.has_backlog(now) || now >= since + SLOW_SYNC;
                let suspect = if has_work { "CPU and disk" } else { "network" };
                broken(node, &warnings::member_lagging(raft.name_of(node), suspect))
            } else if node == raft.id() && !self.is_ready {
                absent(raft, node, "hasn't caught up yet")
            } else if node == raft.id() && group.awaited_password().is_some() {
                broken(node, &warnings::keys_withheld(raft.name_of(node)))
            } else {
                return None;
            })
        };
        let gone = self.gone.iter().map(|&node| unresponsive(raft, node));
        self.awaited
            .iter()
            .filter_map(problem_of)
            .chain(gone)
            .chain(self.checked.iter().cloned())
            .collect()
    }

    /// All known problems of the present members. Several nodes may have reported the same one.
    pub fn all(&self, group: &Group, now: Time) -> Vec<Problem> {
        let mut all = self.seen(group, now);
        all.extend(self.reports.values().flat_map(|(problems, _)| problems).cloned());
        let is_member = |node| group.raft().membership().contains(NodeId(node));
        all.retain(|it| is_member(it.node) && is_member(it.peer));
        all
    }
}
