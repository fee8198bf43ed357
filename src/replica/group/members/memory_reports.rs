//! Carries the members' flags and machine limits to the leader, and its new memory settings into the
//! log. [`settings`](crate::replica::group::capacity::settings) has the rules.

use super::migrate;
use crate::fsm::Action;
use crate::replica::group::capacity::settings::Memory;
use crate::replica::group::capacity::volumes;
use crate::replica::group::core::Core;
use crate::replica::group::effects::DiskUsage;
use crate::replica::group::member_reports::Topic;
use crate::replica::group::messages::MemberReport;
use crate::replica::group::time::log_clock::Now;

/// As a follower, sends this node's report. As the leader, proposes settings that have changed.
pub fn report_or_propose_settings(
    core: &mut Core,
    memory: &mut Memory,
    disk: &DiskUsage,
    now: Now,
) {
    let is_due =
        memory.last_term != core.raft.term() || core.reports.is_due(Topic::Memory, now.time);
    if !is_due || !core.is_current() || core.fault.is_some() {
        return;
    }

    // A leader of version 0.9 would put the volume into a log of format 6, whose snapshots lose it.
    if migrate::is_done(core) {
        memory.own.volume_bytes = volumes::limit_of(disk);
    }
    if core.leads {
        // The new settings are computed from the applied ones, so only one entry is in flight.
        if memory.proposed > core.applied {
            return;
        }
        if let Some(settings) =
            memory.new_settings(&core.raft, &core.reports, &core.fsm, &core.capacity)
        {
            let Some(entry) = core.propose(now, Action::UpdateMemory(settings)) else { return };
            memory.proposed = entry;
        }
        core.reports.postpone(Topic::Memory, now.time);
    } else {
        core.report(now.time, MemberReport::Memory(memory.own));
    }

    memory.last_term = core.raft.term();
}
