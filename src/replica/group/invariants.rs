//! The invariants of the group, which hold at the end of every turn.
//!
//! Only tests check them, through the router's [`Invariants`](crate::replica::router::Invariants). Raft has
//! [its own](crate::raft::invariants).

use super::capacity::state::Capacity;
use super::core::Core;
use super::effects::Effects;
use super::group::Group;
use super::requests::ticket::Ticket;
use crate::fsm::Growth;
use crate::raft::EntryId;

/// Checks the invariants that take constant time.
pub fn check_turn(group: &Group, effects: &Effects) {
    // An output that stays here would delay a reply or a message until some later turn.
    assert!(!group.has_output(), "the router must take all outputs within their turn");

    // Only the end of a batch releases the write lock, so a holder without one would stop all writes.
    assert_eq!(
        group.core.proposals.is_write_locked(),
        group.speculation.is_running(),
        "the log must be held exactly while a batch runs"
    );

    // A node with a fault applies no entries, so these could never succeed.
    if effects.fault.is_some() {
        let count = group.core.proposals.writes.len();
        assert_eq!(count, 0, "a node that doesn't serve must end its writes");
    }
}

/// Checks the invariants that look at every request.
pub fn scan(group: &Group) {
    check_writes(&group.core);
    check_backlog(group.core.applied, &group.core.capacity);
}

/// The entries and the tickets of the pending writes.
pub fn writes(group: &Group) -> impl Iterator<Item = (EntryId, Ticket)> {
    group.core.proposals.writes.iter().map(|(entry, write)| (*entry, write.ticket))
}

/// The request that holds back other writes, if there is one.
pub fn write_lock_holder(group: &Group) -> Option<Ticket> {
    group.core.proposals.write_lock_holder
}

fn check_writes(core: &Core) {
    let writes = &core.proposals.writes;

    // A write is found by a binary search, and an entry has only one reply to give.
    let positions = writes.iter().map(|(entry, _)| (entry.index, entry.term));
    assert!(
        positions.is_sorted_by(|earlier, later| earlier < later),
        "the pending writes must have distinct entries, in order"
    );

    // The limit on pending bytes would drift with every error in this sum.
    let entry_bytes: usize = writes.iter().map(|(_, write)| write.entry_bytes).sum();
    assert_eq!(writes.entry_bytes(), entry_bytes, "the size of the pending writes is wrong");

    for (entry, write) in writes.iter() {
        let ticket = write.ticket;

        // No later entry would tell this write its true outcome.
        let applied = core.applied;
        assert!(
            entry.index > applied.index && entry.term >= applied.term,
            "{ticket:?} still waits for the entry {entry}, although {applied} is applied"
        );
    }
}

fn check_backlog(applied: EntryId, capacity: &Capacity) {
    let backlog = &capacity.backlog;
    let mut growth = Growth::default();
    let mut work_bytes = 0;
    for (index, cost) in backlog.costs() {
        // The data set already has the growth of an applied entry, so it would count twice.
        assert!(index > applied.index, "the backlog has the applied entry {index:?}");
        growth += cost.growth;
        work_bytes += cost.work_bytes;
    }

    // A sum that is too high makes writes wait for ever, and one that is too low admits too many.
    assert_eq!(backlog.growth(), growth, "the growth of the backlog is wrong");
    assert_eq!(backlog.work_bytes(), work_bytes, "the work of the backlog is wrong");
}
