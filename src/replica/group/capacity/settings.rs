//! Keeps the cluster's memory settings in step with the flags and the machines of its members.
//!
//! The settings are a part of the state, so every leader evicts and refuses by the same ones. Each
//! member reports its flags and its machine's limit to the leader. The leader proposes an entry only
//! in these cases:
//!
//! - The cluster has no settings yet. It takes over the leader's.
//! - All members have the same new value for a flag.
//! - The limit of the smallest machine has changed. A machine that is too small for the present
//!   data set doesn't count, because adding or shrinking a machine must never evict keys.
//! - The same has happened to the [volumes](super::volumes).
//!
//! Read replicas don't count for any of this. One whose machine is too small stops serving; see
//! `snapshots/outgrown.rs`.
//!
//! The state also holds the flags that were last adopted, so that a restart doesn't undo a CONFIG
//! SET.

use super::state::Capacity;
use super::volumes;
use crate::fsm::{Fsm, MemorySettings};
use crate::raft::{EntryId, NodeId, Raft, Term};
use crate::replica::group::config::Config;
use crate::replica::group::member_reports::MemberReports;
use crate::replica::group::messages::{MemoryReport, Peer};
use crate::replica::group::requests::pending::{TaskStep, refused};
use crate::request::MemoryValues;
use crate::request::warnings::{self, Warning};

/// This node's part in the cluster's memory settings.
#[derive(Debug)]
pub struct Memory {
    /// Its own flags, machine and volume.
    pub own: MemoryReport,
    /// The entry by which this node has last proposed settings.
    pub proposed: EntryId,
    /// The term of the last report or check.
    pub last_term: Term,
}

impl Memory {
    /// Reads this node's flags.
    pub fn new(config: &Config) -> Self {
        let bytes = config.default_memory_bytes.is_none().then_some(config.memory.bytes);
        let flags = MemoryValues { bytes, eviction: config.memory.eviction };
        Self {
            own: MemoryReport { flags, machine_bytes: config.machine_limit_bytes, volume_bytes: 0 },
            proposed: EntryId::ZERO,
            last_term: Term(0),
        }
    }

    fn report_of(&self, raft: &Raft, others: &MemberReports, node: NodeId) -> Option<MemoryReport> {
        if node == raft.id() { Some(self.own) } else { others.of(node)?.memory }
    }

    /// The settings that the cluster should have, if it has others or none.
    pub fn new_settings(
        &self,
        raft: &Raft,
        others: &MemberReports,
        fsm: &Fsm,
        capacity: &Capacity,
    ) -> Option<MemorySettings> {
        let old = fsm.memory_settings();
        let first = MemorySettings {
            values: self.own.flags,
            flags: self.own.flags,
            machine_bytes: self.own.machine_bytes.max(capacity.limit.bytes),
            volume_bytes: 0,
        };

        let members = raft.membership().iter().map(|(node, _)| node);
        let counted = members.filter(|&node| counts_for_settings(raft, node));
        let reports: Vec<_> = counted.map(|node| self.report_of(raft, others, node)).collect();
        let mut new = by_reports(old.unwrap_or(first), &reports, needed_bytes(fsm, capacity));

        let limits = reports.iter().map(|report| report.map_or(0, |report| report.volume_bytes));
        new.volume_bytes = volumes::smallest(&new, limits, held_weight_bytes(fsm, capacity));
        (old != Some(new)).then_some(new)
    }

    /// Holds back the promotion of a read replica until it has reported its memory, and refuses it if
    /// that is too small.
    pub fn check_promotion(
        &self,
        raft: &Raft,
        others: &MemberReports,
        fsm: &Fsm,
        capacity: &Capacity,
        node: NodeId,
    ) -> Option<TaskStep> {
        let Some(report) = self.report_of(raft, others, node) else { return Some(TaskStep::Wait) };
        explain_much_too_small(fsm, capacity, &raft.name_of(node), report.machine_bytes)
            .map(refused)
    }

    /// Names the members whose flags have no effect, and those whose machines are too small. A
    /// follower knows only its own report.
    pub fn warnings(
        &self,
        raft: &Raft,
        others: &MemberReports,
        fsm: &Fsm,
        capacity: &Capacity,
    ) -> Vec<Warning> {
        let Some(settings) = fsm.memory_settings() else { return Vec::new() };
        let weight_bytes = fsm.size().weight_bytes;
        let mut warnings = Vec::new();
        for (node, member) in raft.membership().iter() {
            let Some(report) = self.report_of(raft, others, node) else { continue };
            if !counts_for_settings(raft, node) {
                // A read replica that is too small says so itself.
                continue;
            }

            let name = &member.name;
            if report.flags != settings.flags {
                warnings.push(warnings::memory_flags_differ(name, report.flags, settings.flags));
            }
            if let Some(reason) = explain_too_small(fsm, capacity, name, report.machine_bytes) {
                warnings.push(reason);
            } else if let Some(bytes) = settings.values.bytes
                && report.machine_bytes == settings.machine_bytes
                && report.machine_bytes < bytes
            {
                warnings.push(warnings::machine_limits_memory(name, report.machine_bytes, bytes));
            }

            if volumes::is_too_small(&settings, report.volume_bytes, weight_bytes) {
                warnings.push(warnings::volume_too_small(name, report.volume_bytes, weight_bytes));
            }
        }

        warnings.sort();
        warnings
    }

    /// Names the smallest volume while it limits the data set. Only the leader knows which that is.
    pub fn volume_notice(&self, raft: &Raft, others: &MemberReports, fsm: &Fsm) -> Option<Warning> {
        let limit_bytes = volumes::binding_limit(fsm)?;
        if raft.leader() != Some(raft.id()) {
            return None;
        }

        let members = raft.membership().iter().filter(|&(node, _)| counts_for_settings(raft, node));
        let volumes = members.filter_map(|(node, member)| {
            let bytes = self.report_of(raft, others, node)?.volume_bytes;
            (bytes != 0).then_some((bytes, &member.name))
        });
        let (_, name) = volumes.min()?;
        Some(warnings::volume_limits_data(name, limit_bytes))
    }
}

/// The weight of the data set once the pending writes are applied.
fn held_weight_bytes(fsm: &Fsm, capacity: &Capacity) -> u64 {
    fsm.size().weight_bytes.saturating_add(capacity.backlog.growth().likely_bytes)
}

/// The memory limit below which keys would be evicted. It is also the limit for the weight, unless the
/// volumes hold more.
fn needed_bytes(fsm: &Fsm, capacity: &Capacity) -> u64 {
    let weight_bytes = held_weight_bytes(fsm, capacity);
    let volume_bytes = fsm.memory_settings().map_or(0, |settings| settings.volume_bytes);
    if volume_bytes < weight_bytes.min(capacity.limit.bytes) {
        return weight_bytes;
    }
    capacity.held_bytes(fsm)
}

fn counts_for_settings(raft: &Raft, node: NodeId) -> bool {
    !raft.membership().is_read_replica(node)
}

/// Says why a node can't become a member, if its machine is too small for the data set. A node that
/// is rebuilt has given up its copy already, so it is let back in.
pub fn check_newcomer(fsm: &Fsm, capacity: &Capacity, peer: &Peer) -> Option<String> {
    let bytes = peer.machine_limit_bytes.filter(|_| !peer.rebuild)?;
    explain_much_too_small(fsm, capacity, &peer.name, bytes)
}

/// Machines of one type differ a little, and a full cache must be able to use any of them.
pub fn with_tolerance(machine_bytes: u64) -> u64 {
    machine_bytes.saturating_add(machine_bytes / 32)
}

/// Says what to do if a machine is too small for the data set even with the tolerance.
pub fn explain_much_too_small(
    fsm: &Fsm,
    capacity: &Capacity,
    name: &str,
    machine_bytes: u64,
) -> Option<String> {
    explain_too_small(fsm, capacity, name, with_tolerance(machine_bytes))?;
    explain_too_small(fsm, capacity, name, machine_bytes).map(String::from)
}

/// Says what to do if the limit of a machine is too small for the data set.
pub fn explain_too_small(
    fsm: &Fsm,
    capacity: &Capacity,
    name: &str,
    machine_bytes: u64,
) -> Option<Warning> {
    let held_bytes = needed_bytes(fsm, capacity);
    let is_too_small = fsm.memory_settings()?.is_too_small(machine_bytes, held_bytes);
    is_too_small.then(|| warnings::machine_too_small(name, machine_bytes, held_bytes))
}

/// Updates the flags and the machine's limit by the reports of all members. A report is `None` if
/// it isn't known.
fn by_reports(
    old: MemorySettings,
    reports: &[Option<MemoryReport>],
    held_bytes: u64,
) -> MemorySettings {
    // A machine that is too small or unknown keeps the limit from rising, so that it doesn't run
    // out of memory.
    let limit_of = |report: &Option<MemoryReport>| match report {
        Some(report) if !old.is_too_small(report.machine_bytes, held_bytes) => report.machine_bytes,
        _ => old.machine_bytes,
    };
    let machine_bytes = reports.iter().map(limit_of).min().unwrap_or(old.machine_bytes);

    // A flag changes only if all members are known to have the same value.
    let Some(reports) = reports.iter().copied().collect::<Option<Vec<_>>>() else {
        return MemorySettings { machine_bytes, ..old };
    };
    let bytes = common(reports.iter().map(|report| report.flags.bytes));
    let eviction = common(reports.iter().map(|report| report.flags.eviction));
    let flags = MemoryValues {
        bytes: bytes.unwrap_or(old.flags.bytes),
        eviction: eviction.unwrap_or(old.flags.eviction),
    };
    MemorySettings { flags, machine_bytes, ..old }
}

/// The value that all have, if they have the same.
fn common<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next()?;
    let are_equal = values.all(|value| value == first);
    are_equal.then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::EvictionPolicy::{AllKeysLru, NoEviction};

    const FLAGS: MemoryValues = MemoryValues { bytes: None, eviction: NoEviction };
    const OLD: MemorySettings =
        MemorySettings { values: FLAGS, flags: FLAGS, machine_bytes: 100, volume_bytes: 0 };

    #[test]
    fn the_smallest_machine_counts_unless_the_cluster_holds_more() {
        for (machines, held_bytes, expected, why) in [
            ([Some(100), Some(50), None], 49, 50, "a smaller machine lowers the limit"),
            ([Some(100), Some(50), Some(100)], 50, 100, "it would evict or refuse"),
            ([Some(100), Some(50), Some(80)], 60, 80, "the next larger one counts"),
            ([Some(200), Some(100), Some(200)], 110, 100, "eviction is in progress"),
            ([Some(200), None, Some(200)], 0, 100, "the smallest machine may be down"),
            ([Some(200), Some(300), Some(200)], 0, 200, "all machines have grown"),
            ([Some(99), Some(400), Some(400)], 100, 100, "the smallest machine has shrunk"),
            ([Some(50), Some(50), Some(50)], 60, 100, "all machines are too small"),
        ] {
            let report =
                |machine_bytes| MemoryReport { flags: FLAGS, machine_bytes, volume_bytes: 0 };
            let new = by_reports(OLD, &machines.map(|bytes| bytes.map(report)), held_bytes);
            assert_eq!(new, MemorySettings { machine_bytes: expected, ..OLD }, "{why}");
        }
    }

    #[test]
    fn each_flag_is_taken_over_once_all_members_have_it() {
        let report = |bytes, eviction| {
            Some(MemoryReport {
                flags: MemoryValues { bytes, eviction },
                machine_bytes: 100,
                volume_bytes: 0,
            })
        };
        let both = report(Some(7), AllKeysLru);
        let policy = report(None, AllKeysLru);
        let flags = |reports: &[_]| by_reports(OLD, reports, 0).flags;
        assert_eq!(flags(&[both, both, report(None, NoEviction)]), FLAGS);
        assert_eq!(flags(&[both, both, None]), FLAGS);
        assert_eq!(flags(&[both, both, policy]), MemoryValues { eviction: AllKeysLru, ..FLAGS });
        assert_eq!(flags(&[both; 3]), MemoryValues { bytes: Some(7), eviction: AllKeysLru });
    }
}
