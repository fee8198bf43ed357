//! Reads that wait to be served.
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
//! The reads of one connection are served in order, so each connection has one queue, and only its
//! first read matters. The connections are indexed by what that read waits for. When that has come,
//! or when reads leave a queue in another way, the connection becomes *ready*: a turn looks at its
//! first read again. So a read that waits behind another costs no more than its place in the queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::pending::{EarliestDeadline, PendingRequest};
use super::ticket::Ticket;
use crate::acl::AuthContext;
use crate::raft::{EntryId, ReadId, Time};
use crate::request::{Batch, Consistency, Request};

/// The memory of this many emptied queues is kept, because a pipeline makes a new queue for each commit.
const MAX_SPARE_QUEUES: usize = 64;

/// The memory of a queue with room for more reads than this isn't kept.
const MAX_SPARE_READS: usize = 64;

/// A read that is not served yet.
#[derive(Debug, Clone)]
pub struct Read {
    /// The request to reply to.
    pub ticket: Ticket,
    /// The commands, none of which writes.
    pub batch: Batch,
    /// The client and its commands.
    pub auth: AuthContext,
    /// The id under which Raft confirms the read index; `None` if the read may be stale.
    pub read_id: Option<ReadId>,
    /// The last write of the read's connection. This entry, or a later one, has to be applied
    /// first.
    pub after: EntryId,
    /// The log time that the read waits for, in milliseconds; 0 if it doesn't wait for log time.
    /// The read will be executed as of this time.
    pub stamp_ms: u64,
    /// When the client gets an error instead.
    pub deadline: Time,
    /// Memory that the read takes.
    pub bytes: usize,
}

impl Read {
    /// Returns the request as it had arrived.
    pub fn into_request(self) -> PendingRequest {
        let consistency = self.read_id.map_or(Consistency::Stale, |_| Consistency::Linearizable);
        let request = Request::Run { batch: self.batch, consistency, session: None };
        PendingRequest::new(self.ticket, request, self.auth, self.deadline)
    }

    /// The request that lets the leader serve this read.
    pub fn into_forward(self) -> PendingRequest {
        let consistency = Consistency::Linearizable;
        let request = Request::Run { batch: self.batch, consistency, session: None };
        PendingRequest::new(self.ticket, request, self.auth, self.deadline)
    }
}

/// What the first read of a connection waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaited {
    ReadIndex(ReadId),
    Entry(EntryId),
    LogTime,
    /// The connection is ready.
    Turn,
}

/// The reads of one connection.
#[derive(Debug)]
struct ReadQueue {
    /// The reads, in the order of their arrival. Only a ready connection may have none.
    reads: VecDeque<Read>,
    awaited: Awaited,
}

/// The connections that have a queue. Each is in the one list that its [`Awaited`] names.
#[derive(Debug, Default)]
struct Lists {
    for_read_index: BTreeSet<(ReadId, u64)>,
    for_entry: BTreeSet<(EntryId, u64)>,
    for_log_time: BTreeSet<u64>,
    /// The ready connections, in the order in which they are served.
    ready: VecDeque<u64>,
}

impl Lists {
    /// Makes a connection ready, unless it is.
    #[inline]
    fn wake(&mut self, connection: u64, queue: &mut ReadQueue) {
        match queue.awaited {
            Awaited::Turn => return,
            Awaited::ReadIndex(id) => self.for_read_index.remove(&(id, connection)),
            Awaited::Entry(entry) => self.for_entry.remove(&(entry, connection)),
            Awaited::LogTime => self.for_log_time.remove(&connection),
        };
        queue.awaited = Awaited::Turn;
        self.ready.push_back(connection);
    }

    /// Lets the first ready connection wait. `queue` is its queue.
    fn park_first(&mut self, queue: &mut ReadQueue, awaited: Awaited) {
        let connection = self.ready.pop_front().expect("the connection is ready");
        queue.awaited = awaited;
        match awaited {
            Awaited::Turn => unreachable!("a connection that waits for its turn stays ready"),
            Awaited::ReadIndex(id) => self.for_read_index.insert((id, connection)),
            Awaited::Entry(entry) => self.for_entry.insert((entry, connection)),
            Awaited::LogTime => self.for_log_time.insert(connection),
        };
    }
}

/// How far this node has come, as far as reads wait for that.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadProgress {
    /// The last read whose read index is confirmed and applied.
    pub confirmed: Option<ReadId>,
    /// The last applied entry.
    pub applied: EntryId,
}

impl ReadProgress {
    /// The read index or the entry that a read still needs.
    #[inline]
    fn missing_for(self, read: &Read) -> Option<Awaited> {
        if let Some(id) = read.read_id
            && read.read_id > self.confirmed
        {
            return Some(Awaited::ReadIndex(id));
        }
        (read.after > self.applied).then_some(Awaited::Entry(read.after))
    }
}

/// The reads that are not served yet. See the [module](self).
#[derive(Debug, Default)]
pub(in crate::replica::group) struct Reads {
    /// The queues, by the numbers of their connections.
    queues: HashMap<u64, ReadQueue, FixedState>,
    lists: Lists,
    spare_queues: Vec<VecDeque<Read>>,
    /// The last applied entry when the connections that wait for log time were checked.
    log_time_checked_at: EntryId,
    count: usize,
    bytes: usize,
    due: EarliestDeadline,
}

impl Reads {
    /// Adds the newest read of a connection.
    #[inline]
    pub fn push(&mut self, read: Read) {
        self.due.include(read.deadline);
        self.count += 1;
        self.bytes += read.bytes;

        let connection = read.ticket.connection;
        let queue = self.queues.entry(connection).or_insert_with(|| {
            self.lists.ready.push_back(connection);
            ReadQueue { reads: self.spare_queues.pop().unwrap_or_default(), awaited: Awaited::Turn }
        });
        queue.reads.push_back(read);
    }

    /// The reads of a connection, in order.
    #[inline]
    pub fn of(&self, connection: u64) -> impl DoubleEndedIterator<Item = &Read> {
        self.queues.get(&connection).map(|queue| queue.reads.iter()).unwrap_or_default()
    }

    /// Whether a connection has a waiting read.
    #[inline]
    pub fn has_any_of(&self, connection: u64) -> bool {
        self.count > 0 && self.of(connection).next().is_some()
    }

    /// Makes the connections ready whose first read has got its read index or its entry.
    pub(super) fn note_progress(&mut self, ReadProgress { confirmed, applied }: ReadProgress) {
        while let Some(&(id, connection)) = self.lists.for_read_index.first()
            && Some(id) <= confirmed
        {
            self.wake(connection);
        }
        while let Some(&(entry, connection)) = self.lists.for_entry.first()
            && entry <= applied
        {
            self.wake(connection);
        }
    }

    /// Makes the connections ready whose first read need not wait for log time any more. `is_decided`
    /// tells whether that is true for a read. The result can change only when an entry is applied, so
    /// nothing is checked until then.
    pub fn release_by_log_time(&mut self, applied: EntryId, is_decided: impl Fn(&Read) -> bool) {
        if self.lists.for_log_time.is_empty() || self.log_time_checked_at == applied {
            return;
        }
        self.log_time_checked_at = applied;

        let decided = self.firsts_for_log_time().filter(|read| is_decided(read));
        for connection in Vec::from_iter(decided.map(|read| read.ticket.connection)) {
            self.wake(connection);
        }
    }

    fn firsts_for_log_time(&self) -> impl Iterator<Item = &Read> {
        self.lists.for_log_time.iter().filter_map(|&connection| self.of(connection).next())
    }

    fn wake(&mut self, connection: u64) {
        let queue = self.queues.get_mut(&connection).expect("a listed connection has a queue");
        self.lists.wake(connection, queue);
    }

    /// Removes the next read that has its read index and its entry. The ready connections before it
    /// begin to wait for theirs.
    #[inline]
    pub(super) fn next_ready(&mut self, progress: ReadProgress) -> Option<Read> {
        loop {
            let connection = self.lists.ready.front()?;
            let queue = self.queues.get_mut(connection).expect("a ready connection has a queue");
            let Some(first) = queue.reads.front() else {
                if self.spare_queues.len() < MAX_SPARE_QUEUES
                    && queue.reads.capacity() <= MAX_SPARE_READS
                {
                    self.spare_queues.push(std::mem::take(&mut queue.reads));
                }
                self.queues.remove(connection);
                self.lists.ready.pop_front();
                continue;
            };

            if let Some(awaited) = progress.missing_for(first) {
                self.lists.park_first(queue, awaited);
                continue;
            }
            self.count -= 1;
            self.bytes -= first.bytes;
            return queue.reads.pop_front();
        }
    }

    /// Puts back the read that [`Self::next_ready`] has just returned, until log time is `at_ms`.
    pub(super) fn wait_for_log_time(&mut self, read: Read, at_ms: u64, progress: ReadProgress) {
        self.count += 1;
        self.bytes += read.bytes;
        let queue = self.queues.get_mut(&read.ticket.connection).expect("its connection is ready");
        queue.reads.push_front(read);
        self.lists.park_first(queue, Awaited::LogTime);

        // The reads that only wait behind it get the same time. If each took a later one when its turn
        // came, a pipeline that reads expiring keys would wait for one commit after another. A read
        // that has waited before has an old time, which is not valid for later arrivals.
        let is_fresh =
            |read: &&mut Read| read.stamp_ms == 0 && progress.missing_for(read).is_none();
        for read in queue.reads.iter_mut().take_while(is_fresh) {
            read.stamp_ms = at_ms;
        }
    }

    /// Whether a turn has to look at the reads of any connection.
    pub fn is_any_ready(&self) -> bool {
        !self.lists.ready.is_empty()
    }

    /// Moves the connection that has used up a turn behind the other ready ones. Otherwise one
    /// client's pipeline could starve all other readers.
    pub fn move_back(&mut self, connection: u64) {
        if self.lists.ready.front() == Some(&connection) {
            self.lists.ready.rotate_left(1);
        }
    }

    /// Removes the first read of a connection, if that was sent before this request. It doesn't
    /// matter what the read waits for.
    #[inline]
    pub fn pop_before(&mut self, ticket: Ticket) -> Option<Read> {
        let queue = self.queues.get_mut(&ticket.connection)?;
        let read = queue.reads.pop_front_if(|read| read.ticket < ticket)?;
        self.lists.wake(ticket.connection, queue);
        self.count -= 1;
        self.bytes -= read.bytes;
        Some(read)
    }

    /// Removes the last reads of a connection, up to this number, and returns them in order.
    pub fn take_last(&mut self, connection: u64, count: usize) -> Vec<Read> {
        let Some(queue) = self.queues.get_mut(&connection) else { return Vec::new() };
        let kept = queue.reads.len().saturating_sub(count);
        let taken = Vec::from_iter(queue.reads.drain(kept..));
        if kept == 0 {
            self.lists.wake(connection, queue);
        }
        self.deduct(taken)
    }

    /// Removes all reads of a connection, in order.
    pub fn take_all_of(&mut self, connection: u64) -> Vec<Read> {
        self.take_last(connection, usize::MAX)
    }

    /// Removes the matching reads. Those of each connection are in order.
    pub fn take(&mut self, is_taken: impl Fn(&Read) -> bool) -> Vec<Read> {
        let matching = self.iter().filter(|read| is_taken(read));
        let connections = BTreeSet::from_iter(matching.map(|read| read.ticket.connection));

        let mut taken = Vec::new();
        for connection in connections {
            let queue = self.queues.get_mut(&connection).expect("it has a matching read");
            for read in std::mem::take(&mut queue.reads) {
                if is_taken(&read) { taken.push(read) } else { queue.reads.push_back(read) }
            }
            self.lists.wake(connection, queue);
        }

        // No turn removes the empty queues while this node can't serve reads.
        self.queues.retain(|_, queue| !queue.reads.is_empty());
        self.lists.ready.retain(|connection| self.queues.contains_key(connection));
        self.deduct(taken)
    }

    fn deduct(&mut self, taken: Vec<Read>) -> Vec<Read> {
        self.count -= taken.len();
        self.bytes -= taken.iter().map(|read| read.bytes).sum::<usize>();
        taken
    }

    /// Removes the reads that were sent before any of these writes on the same connection.
    pub fn take_before_writes(&mut self, writes: impl Iterator<Item = Ticket>) -> Vec<Read> {
        let mut last: BTreeMap<u64, u64> = BTreeMap::new();
        for Ticket { connection, number } in writes {
            let last = last.entry(connection).or_default();
            *last = (*last).max(number);
        }

        let is_before = |ticket: Ticket| {
            last.get(&ticket.connection).is_some_and(|&number| ticket.number < number)
        };
        self.take(|read| is_before(read.ticket))
    }

    /// Removes the reads whose deadline has passed. `postponed` returns a later deadline for a read
    /// that has to keep waiting.
    pub fn take_expired(
        &mut self,
        now: Time,
        postponed: impl Fn(&Read) -> Option<Time>,
    ) -> Vec<Read> {
        if !self.due.is_reached(now) {
            return Vec::new();
        }

        for ReadQueue { reads, .. } in self.queues.values_mut() {
            // Once a read fails, the others of its connection are postponed no more.
            if reads.iter().any(|read| read.deadline <= now && postponed(read).is_none()) {
                continue;
            }
            for read in reads.iter_mut().filter(|read| read.deadline <= now) {
                read.deadline = postponed(read).unwrap_or(read.deadline);
            }
        }

        let taken = self.take(|read| read.deadline <= now);
        self.due = self.iter().map(|read| read.deadline).collect();
        taken
    }

    /// All reads, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Read> {
        self.queues.values().flat_map(|queue| &queue.reads)
    }

    /// Number of reads.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Memory that all reads take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The earliest log time that a read waits for, in milliseconds.
    pub fn earliest_stamp_ms(&self) -> Option<u64> {
        self.firsts_for_log_time().map(|read| read.stamp_ms).min()
    }

    /// A lower bound for all deadlines.
    pub fn deadline(&self) -> Option<Time> {
        self.due.at()
    }

    /// Checks that each connection is in just the list that its first read needs. In any other, that
    /// read would wait until its deadline.
    pub fn check_lists(&self) {
        let Lists { for_read_index, for_entry, for_log_time, ready } = &self.lists;
        let listed = for_read_index.len() + for_entry.len() + for_log_time.len() + ready.len();
        assert_eq!(listed, self.queues.len(), "each queue of reads must be listed once");

        let ready = BTreeSet::from_iter(ready);
        for (&connection, ReadQueue { reads, awaited }) in &self.queues {
            let is_listed = match (*awaited, reads.front()) {
                (Awaited::Turn, _) => ready.contains(&connection),
                (_, None) => false,
                (Awaited::ReadIndex(id), Some(first)) => {
                    first.read_id == Some(id) && for_read_index.contains(&(id, connection))
                }
                (Awaited::Entry(entry), Some(first)) => {
                    first.after == entry && for_entry.contains(&(entry, connection))
                }
                (Awaited::LogTime, Some(first)) => {
                    first.stamp_ms > 0 && for_log_time.contains(&connection)
                }
            };
            assert!(is_listed, "connection {connection} wrongly waits for {awaited:?}");
        }
    }
}
