//! The sending node's side of its [deduplication tables](crate::request::shards::dedup) in one
//! shard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::errors::{interrupted, unknown};
use super::indeterminate::Indeterminate;
use crate::fsm::sessions::reply;
use crate::raft::Time;
use crate::replica::group::Ticket;
use crate::request::shards::dedup::{SealedTable, WINDOW, WriteId};
use crate::request::{Reply, SessionStamp};

/// A table of this age is replaced, well before its shard could let it expire.
const MAX_AGE: Duration = Duration::from_secs(20 * 60);

/// The table in which new writes get their ids.
#[derive(Debug)]
struct OpenTable {
    id: u64,
    last_number: u64,
    opened_at: Time,
}

/// A write whose tunnel has broken.
#[derive(Debug)]
struct LostWrite {
    write_id: WriteId,
    /// The time at which its outcome counts as unknown.
    deadline: Time,
}

/// The deduplication tables of this node in one shard.
#[derive(Debug, Default)]
pub struct DedupTables {
    open: Option<OpenTable>,
    /// The ids of the writes whose replies are awaited.
    awaited: BTreeSet<WriteId>,
    lost: BTreeMap<Ticket, LostWrite>,
    pub indeterminate: Indeterminate,
    /// The error of the last renewal, if the shard takes no writes at all, as with a full disk.
    pub refusal: Option<Reply>,
    /// Whether the task that renews tables was woken since the last renewal.
    is_renewal_announced: bool,
}

impl DedupTables {
    /// Whether a write has to wait for the next table.
    pub fn awaits_renewal(&self) -> bool {
        self.refusal.is_none() && self.window_used().is_none_or(|used| used >= WINDOW)
    }

    /// The distance from the oldest write without a reply to the next one; `None` without a table.
    fn window_used(&self) -> Option<u64> {
        Some(self.open.as_ref()?.last_number + 1 - self.oldest_awaited()?)
    }

    /// Returns the id and the stamp for a write, if a table has room.
    pub fn issue(&mut self) -> Option<(WriteId, SessionStamp)> {
        let oldest = self.oldest_awaited()?;
        let table = self.open.as_mut()?;
        let write_id = WriteId { table: table.id, number: table.last_number + 1 };
        if write_id.number - oldest >= WINDOW {
            return None;
        }

        table.last_number = write_id.number;
        self.awaited.insert(write_id);
        Some((write_id, write_id.stamp(oldest)))
    }

    /// The number of the oldest write in the open table that has no reply, or else of the next
    /// write.
    fn oldest_awaited(&self) -> Option<u64> {
        let table = self.open.as_ref()?;
        let from_start = self.awaited.range(WriteId { table: table.id, number: 0 }..).next();
        let oldest = from_start.filter(|write_id| write_id.table == table.id);
        Some(oldest.map_or(table.last_number + 1, |write_id| write_id.number))
    }

    /// Notes that a write has its reply, or that its client no longer waits for one.
    pub fn forget(&mut self, write_id: WriteId) {
        self.awaited.remove(&write_id);
    }

    /// Notes that the shard has refused a write, because its table is sealed or has expired.
    pub fn abandon(&mut self, table: u64) {
        self.open.take_if(|open| open.id == table);
    }

    /// Notes that the tunnel of a write has broken.
    pub fn lose(&mut self, ticket: Ticket, write_id: WriteId, deadline: Time) {
        self.indeterminate.add_table(write_id.table);
        self.lost.insert(ticket, LostWrite { write_id, deadline });
    }

    /// Whether a write waits until its table is sealed.
    pub fn has_lost_writes(&self) -> bool {
        !self.lost.is_empty()
    }

    /// The ids of the writes whose replies are awaited.
    pub fn awaited(&self) -> &BTreeSet<WriteId> {
        &self.awaited
    }

    /// The ids of the writes whose tunnels have broken.
    pub fn lost(&self) -> impl Iterator<Item = WriteId> {
        self.lost.values().map(|write| write.write_id)
    }

    /// Returns the tables to seal, if a new table has to be opened now.
    pub fn due_renewal(&self, now: Time) -> Option<Vec<u64>> {
        if self.indeterminate.needs_seal() {
            return Some(self.indeterminate.tables().collect());
        }

        // One write can wait for as long as its client doesn't read, and blocks the window.
        let is_usable = self.window_used().is_some_and(|used| used < WINDOW / 2)
            && self.open.as_ref().is_some_and(|table| now.since(table.opened_at) < MAX_AGE);

        // Notes must not stay for as long as the tunnel lasts. So a table with an unknown write is
        // first replaced, and then sealed as soon as that can refuse no write in flight.
        let is_open = |table| self.open.as_ref().is_some_and(|open| open.id == table);
        let is_drained = |&table: &u64| !is_open(table) && !self.awaits_write_in(table);
        let drained = Vec::from_iter(self.indeterminate.tables().filter(is_drained));
        let is_due = !is_usable || !drained.is_empty() || self.indeterminate.tables().any(is_open);
        is_due.then_some(drained)
    }

    /// Returns whether a renewal has become due since the last call.
    pub fn announce_renewal(&mut self, now: Time) -> bool {
        let was_announced = self.is_renewal_announced;
        self.is_renewal_announced = self.due_renewal(now).is_some();
        self.is_renewal_announced && !was_announced
    }

    fn awaits_write_in(&self, table: u64) -> bool {
        let all = WriteId { table, number: 0 }..=WriteId { table, number: u64::MAX };
        self.awaited.range(all).next().is_some()
    }

    /// Takes the result of a renewal that has asked to seal the tables `asked`. Returns the replies
    /// to their lost writes.
    pub fn renew(
        &mut self,
        now: Time,
        opened: u64,
        asked: &[u64],
        sealed: &[SealedTable],
    ) -> Vec<(Ticket, Reply)> {
        self.open = Some(OpenTable { id: opened, last_number: 0, opened_at: now });
        self.refusal = None;
        self.is_renewal_announced = false;
        self.indeterminate.on_sealed(asked);

        self.end_lost(|write| {
            let WriteId { table, number } = write.write_id;
            if !asked.contains(&table) {
                return None;
            }
            Some(match sealed.iter().find(|contents| contents.table == table) {
                Some(contents) => reply_in(contents, number),
                // A table that has expired has forgotten its writes.
                None => unknown(),
            })
        })
    }

    /// Returns the replies to the lost writes whose shard hasn't answered in time.
    pub fn expire(&mut self, now: Time) -> Vec<(Ticket, Reply)> {
        self.end_lost(|write| (write.deadline <= now).then(unknown))
    }

    fn end_lost(&mut self, reply_to: impl Fn(&LostWrite) -> Option<Reply>) -> Vec<(Ticket, Reply)> {
        let mut replies = Vec::new();
        self.lost.retain(|&ticket, write| {
            let Some(reply) = reply_to(write) else { return true };
            self.awaited.remove(&write.write_id);
            replies.push((ticket, reply));
            false
        });
        replies
    }

    /// The time at which [`Self::expire`] has more to do.
    pub fn wake_at(&self) -> Option<Time> {
        self.lost.values().map(|write| write.deadline).min()
    }
}

/// The reply to a write, according to its sealed table.
fn reply_in(table: &SealedTable, number: u64) -> Reply {
    if number <= table.floor {
        return unknown();
    }
    let Ok(place) = table.executed.binary_search_by_key(&number, |&(number, _)| number) else {
        return interrupted();
    };
    let (_, kept) = &table.executed[place];
    kept.clone().and_then(|bytes| reply::decode(bytes).ok()).unwrap_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Answer;
    use crate::request::shards::dedup::FIRST_DEDUP_TABLE;

    fn with_table() -> DedupTables {
        let mut tables = DedupTables::default();
        assert!(tables.issue().is_none() && tables.due_renewal(Time::ZERO).is_some());
        tables.renew(Time::ZERO, FIRST_DEDUP_TABLE, &[], &[]);
        tables
    }

    #[test]
    fn a_lost_write_gets_its_reply_or_counts_as_refused_or_stays_unknown() {
        let mut tables = with_table();
        for number in 0..3 {
            let (write_id, _) = tables.issue().unwrap();
            tables.lose(Ticket { connection: 1, number }, write_id, Time::MAX);
        }
        tables.indeterminate.on_tunnel_closed();
        assert_eq!(tables.due_renewal(Time::ZERO), Some(vec![FIRST_DEDUP_TABLE]));

        let stored = Reply::Answers(vec![Answer::Integer(7)]);
        let executed = vec![(1, reply::encode(&stored)), (3, None)];
        let sealed = SealedTable { table: FIRST_DEDUP_TABLE, floor: 0, executed };
        let replies =
            tables.renew(Time::ZERO, FIRST_DEDUP_TABLE + 1, &[FIRST_DEDUP_TABLE], &[sealed]);

        let replies = Vec::from_iter(replies.into_iter().map(|(_, reply)| reply));
        assert_eq!(replies, [stored, interrupted(), unknown()]);
        assert!(tables.awaited.is_empty() && tables.due_renewal(Time::ZERO).is_none());
    }

    #[test]
    fn the_table_of_an_unknown_write_is_sealed_once_its_other_writes_have_replies() {
        let mut tables = with_table();
        let (in_flight, _) = tables.issue().unwrap();
        tables.indeterminate.add_table(FIRST_DEDUP_TABLE);
        assert_eq!(tables.due_renewal(Time::ZERO), Some(vec![]));

        tables.renew(Time::ZERO, FIRST_DEDUP_TABLE + 1, &[], &[]);
        assert_eq!(tables.due_renewal(Time::ZERO), None);
        tables.forget(in_flight);
        assert_eq!(tables.due_renewal(Time::ZERO), Some(vec![FIRST_DEDUP_TABLE]));
    }

    #[test]
    fn a_write_without_a_reply_asks_for_a_new_table_before_it_fills_the_window() {
        let mut tables = with_table();
        tables.issue().unwrap();
        for count in 2..=WINDOW {
            let (write_id, _) = tables.issue().unwrap();
            tables.forget(write_id);
            assert_eq!(tables.due_renewal(Time::ZERO).is_some(), count >= WINDOW / 2);
        }
        assert!(tables.awaits_renewal() && tables.issue().is_none());
    }
}
