//! Serves the reads that wait at this node.
//!
//! A read can wait for four things, in this order:
//!
//! 1. *Its read index*, if it is linearizable: Raft has to confirm which entries were committed
//!    when the read arrived, and this node has to apply them.
//! 2. *An entry*: the last write of its own connection.
//! 3. *Log time*: a key expires only when an entry with a later log time is applied. If a key that
//!    the read needs has expired by the leader's estimate of log time, the read waits for such an
//!    entry. Otherwise two nodes could disagree about the key.
//! 4. *Its turn*: one turn serves a limited number of reads.
//!
//! The reads of one connection are served in order, so only its first read matters. The connections are
//! listed by what that read waits for. When that has come, or when a read leaves in another way, the
//! connection becomes *ready*: a turn looks at its first read again.
//!
//! A write doesn't wait for the reads before it. They are served just before it is applied, at the
//! latest. They need no read index then: the write was proposed after they had arrived, and its commit
//! proves that its leader still led.

use super::connection::RouterConnection;
use super::connections::Connections;
use super::slot::{Awaited, Executor, Read, Slot, State};
use crate::replica::group::requests::pending::batch_of;
use crate::replica::group::{Group, Now, Ticket};
use crate::request::{Batch, Consistency, Request};

/// A turn serves reads until they have this many commands. Thousands of reads may have waited for
/// the same read index.
const READ_COMMANDS_PER_TURN: usize = 8192;

/// The state in which a read begins to wait, as the next request of its connection.
#[inline]
pub fn begin_read(group: &mut Group, connection: &RouterConnection, place: usize) -> State {
    let pending = &connection.slots()[place].pending;
    let is_linearizable =
        matches!(pending.request, Request::Run { consistency: Consistency::Linearizable, .. });

    // A stale read behind a linearizable one gets a read index as well. So the reads of a
    // connection can be forwarded together, or wait for log time together.
    let follows_linearizable = || {
        let mut earlier = connection.slots().range(..place).rev().filter_map(Slot::read);
        connection.counts().reading > 0 && earlier.next().is_some_and(|read| read.read_id.is_some())
    };
    let uses_read_index = is_linearizable || follows_linearizable();
    let after = connection.last_write;
    let read_id =
        uses_read_index.then(|| pending.read_id.unwrap_or_else(|| group.read_index_behind(after)));
    State::Reading(Read { read_id, after, stamp_ms: 0 })
}

/// The read index or the entry that a read still needs.
#[inline]
fn missing_for(group: &Group, read: Read) -> Option<Awaited> {
    if let Some(id) = read.read_id
        && read.read_id > group.confirmed_read()
    {
        return Some(Awaited::ReadIndex(id));
    }
    (read.after > group.applied()).then_some(Awaited::Entry(read.after))
}

fn batch_in(slot: &Slot) -> &Batch {
    batch_of(&slot.pending.request).expect("a read is a batch")
}

/// Has the group execute a read as of a log time. Its reply comes as an output.
#[inline]
pub fn execute(group: &mut Group, now: Now, slot: &Slot, at_ms: u64) -> State {
    group.query(now, slot.pending.ticket, batch_in(slot), &slot.pending.auth, at_ms);
    State::Executed(Executor::Query)
}

impl Connections {
    /// Serves the reads that a connection has sent before a write, whose entry is applied next. They
    /// are executed as of the write's stamp, which is not before their arrival.
    #[inline]
    pub fn serve_reads_before(
        &mut self,
        group: &mut Group,
        now: Now,
        write: Ticket,
        stamp_ms: u64,
    ) {
        let Some(connection) = self.table.get_mut(&write.connection) else { return };
        let Some(mut place) = connection.first_reading() else { return };

        while connection.slots().get(place).is_some_and(|slot| slot.number() < write.number) {
            let slot = &connection.slots()[place];
            if slot.read().is_some() {
                let executed = execute(group, now, slot, stamp_ms);
                connection.set_state(&mut self.loads, place, executed);
                self.read_lists.wake(write.connection, connection);
            }
            place += 1;
        }
    }

    /// Serves the reads that need not wait any more, up to the limits of a turn. Returns whether there
    /// are more.
    pub fn serve_ready_reads(&mut self, group: &mut Group, now: Now) -> bool {
        self.wake_by_progress(group);

        let mut commands = 0;
        while commands < READ_COMMANDS_PER_TURN
            && !group.has_queried_enough()
            && let Some(id) = self.read_lists.ready.pop_front()
        {
            self.serve_reads_of(group, now, id, &mut commands);
        }
        !self.read_lists.ready.is_empty()
    }

    /// Makes the connections ready whose first read has got what it waits for.
    fn wake_by_progress(&mut self, group: &Group) {
        while let Some(&(read_id, id)) = self.read_lists.for_read_index.first()
            && Some(read_id) <= group.confirmed_read()
        {
            self.wake_reads(id);
        }
        while let Some(&(entry, id)) = self.read_lists.for_entry.first()
            && entry <= group.applied()
        {
            self.wake_reads(id);
        }

        // Only an entry advances log time, or changes a key so that it isn't due any more.
        let lists = &mut self.read_lists;
        if !lists.for_log_time.is_empty() && lists.log_time_checked_at != group.applied() {
            lists.log_time_checked_at = group.applied();
            for (_, id) in lists.for_log_time.clone() {
                self.wake_reads(id);
            }
        }
    }

    /// Serves the reads of a ready connection, until one has to wait. If the turn ends first, the
    /// connection goes behind the other ready ones, so that one pipeline can't starve all other readers.
    #[inline]
    fn serve_reads_of(&mut self, group: &mut Group, now: Now, id: u64, commands: &mut usize) {
        let Some(connection) =
            self.table.get_mut(&id).filter(|queue| queue.awaited == Awaited::Turn)
        else {
            return;
        };

        let mut place = 0;
        let awaited = loop {
            if connection.counts().reading == 0 {
                break Awaited::Nothing;
            }
            let slot = &connection.slots()[place];
            let Some(read) = slot.read() else {
                place += 1;
                continue;
            };
            if let Some(awaited) = missing_for(group, read) {
                break awaited;
            }
            if *commands >= READ_COMMANDS_PER_TURN || group.has_queried_enough() {
                break Awaited::Turn;
            }
            *commands += 1 + batch_in(slot).work();

            // If the read has waited for log time before, it keeps that time. A stale read doesn't wait.
            let at_ms = match read.stamp_ms {
                0 => group.read_time_ms(now, read.read_id.is_some()),
                stamp_ms => stamp_ms,
            };
            if read.read_id.is_some() && group.has_expired_key(batch_in(slot), at_ms) {
                // The reads that only wait behind it get the same time. If each took a later one when its
                // turn came, a pipeline that reads expiring keys would wait for one commit after another. A
                // read that has waited before has an old time, which is not valid for later arrivals.
                let is_fresh =
                    |read: Read| read.stamp_ms == 0 && missing_for(group, read).is_none();
                connection.set_stamps(place, at_ms, is_fresh);
                break Awaited::LogTime(at_ms);
            }

            let executed = execute(group, now, slot, at_ms);
            connection.set_state(&mut self.loads, place, executed);
        };
        self.read_lists.park(id, connection, awaited);
    }
}
