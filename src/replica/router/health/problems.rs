//! Collects the problems of the members, and tells the other members about them.
//!
//! Each node looks at itself, a leader also at its followers, and the server adds the results of
//! its checks. A node that sees no problem sends nothing, so what isn't reported counts as healthy.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::{Index, NodeId, Raft, Time};
use crate::replica::group::{Group, MemberReport, Topic};
use crate::request::warnings::{self, Warning};
use crate::request::{Problem, Severity};

/// A member that needs this long to store an entry doesn't count.
pub const STALLED_AFTER: Duration = Duration::from_secs(3);

/// A member that lags, and needs this long to store an entry, suspects its disk.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// The time between two looks at the members.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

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

/// An entry that a member has to store.
#[derive(Debug, Clone, Copy)]
struct Awaited {
    index: Index,
    since: Time,
}

/// The problems that this node sees.
#[derive(Debug, Default)]
pub struct Problems {
    /// The results of the server's checks.
    pub checked: Vec<Problem>,
    /// The followers of this node whose links are broken, and that have stopped answering.
    pub gone: Vec<NodeId>,
    /// The awaited entry of each member that this node watches.
    awaited: BTreeMap<NodeId, Awaited>,
    /// The problems in its last report.
    sent: Vec<Problem>,
    look_at: Time,
    is_ready: bool,
}

impl Problems {
    /// Follows the disks. Returns the report for the other members, if one is due.
    pub fn check_disks_and_report(
        &mut self,
        group: &Group,
        now: Time,
        is_ready: bool,
    ) -> Option<MemberReport> {
        if now < self.look_at && is_ready == self.is_ready {
            return None;
        }
        self.look_at = now + LOOK_INTERVAL;
        self.is_ready = is_ready;

        let raft = group.raft();
        let next = |(node, _)| Some((node, self.next_awaited(raft, now, node)?));
        self.awaited = raft.membership().iter().filter_map(next).collect();

        let seen = self.seen(group, now);
        let is_repeated = !seen.is_empty() && group.reports().is_due(Topic::Problems, now);
        let is_due = is_repeated || seen != self.sent;
        if !is_due {
            return None;
        }
        self.sent.clone_from(&seen);
        Some(MemberReport::Problems(seen))
    }

    /// The entry that a member still lacks, or else the last of the log. `None` if this node doesn't
    /// watch the member.
    fn next_awaited(&self, raft: &Raft, now: Time, node: NodeId) -> Option<Awaited> {
        let durable = if node == raft.id() {
            raft.durable_index()
        } else if raft.heard_lately(node, now) {
            raft.durable_at(node).unwrap_or(Index(0))
        } else {
            return None;
        };

        let last = raft.last().index;
        match self.awaited.get(&node) {
            Some(&awaited) if durable < awaited.index.min(last) => Some(awaited),
            _ => Some(Awaited { index: last, since: now }),
        }
    }

    /// The problems that this node sees itself.
    fn seen(&self, group: &Group, now: Time) -> Vec<Problem> {
        let watched = self.awaited.iter();
        let found =
            watched.filter_map(|(&node, &awaited)| self.problem_of(group, now, node, awaited));
        let gone = self.gone.iter().map(|&node| unresponsive(group.raft(), node));
        found.chain(gone).chain(self.checked.iter().cloned()).collect()
    }

    /// The first problem that applies to a watched member. `awaited` is the entry that the member
    /// has to store next. Its time is renewed at each look while the member keeps up.
    fn problem_of(
        &self,
        group: &Group,
        now: Time,
        node: NodeId,
        awaited: Awaited,
    ) -> Option<Problem> {
        let raft = group.raft();
        let name = || raft.name_of(node);
        let Awaited { index, since } = awaited;

        let is_own_fault = node == raft.id() && !group.serves();
        if is_own_fault && raft.membership().is_read_replica(node) {
            // It may only be too small for the data.
            return Some(broken(node, &warnings::read_replica_not_serving(name())));
        }
        if raft.has_rolled_back(node) || is_own_fault {
            return Some(broken(node, &warnings::member_not_serving(name())));
        }

        if raft.is_full(node) {
            return Some(broken(node, &warnings::member_disk_full(name())));
        }
        if now >= since + STALLED_AFTER && raft.membership().is_voter(node) {
            // The disk isn't at fault for an entry that hasn't reached the member.
            if raft.awaits_delivery(node, index) {
                return Some(not_receiving(raft, node));
            }
            return Some(stalled(raft, node));
        }

        // Each member reports the remaining problems only about itself.
        if node != raft.id() {
            return None;
        }
        if group.is_behind_leader() {
            let has_work = group.has_backlog(now) || now >= since + SLOW_SYNC;
            let suspect = if has_work { "CPU and disk" } else { "network" };
            return Some(broken(node, &warnings::member_lagging(name(), suspect)));
        }
        if !self.is_ready {
            return Some(absent(raft, node, "hasn't caught up yet"));
        }
        None
    }

    /// All known problems of the present members. Several nodes may have reported the same one.
    pub fn all(&self, group: &Group, now: Time) -> Vec<Problem> {
        let mut all = self.seen(group, now);
        all.extend(group.reports().iter().flat_map(|(_, record)| record.problems()).cloned());
        let is_member = |node| group.raft().membership().contains(NodeId(node));
        all.retain(|problem| is_member(problem.node) && is_member(problem.peer));
        all
    }
}
