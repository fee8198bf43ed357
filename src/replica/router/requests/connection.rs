//! The queue of one connection, with everything that the router knows about its requests.
//!
//! A request keeps its [slot](super::slot) until it is answered, also if it has to be sent again. The
//! slots are in the order of their numbers, and usually look like this:
//!
//! ```text
//!  reading, appended, forwarded or executed | begun, and waiting | paused
//!  ^ the oldest, which has the deadline       ^ the next to be tried
//! ```
//!
//! A *begun* request is charged to the [window](super::backpressure), and waits for the cluster.
//! A *paused* one waits for room in that window. Only the first waiting request can proceed, so
//! requests begin in order, and the work of a turn doesn't grow with the length of a pipeline.

use std::collections::VecDeque;

use super::backpressure::{Flight, Window};
use super::parking::Restart;
use super::queued_writes::{Exit, QueuedWrites};
use super::slot::{Awaited, Executor, Listing, Read, Slot, State};
use crate::raft::{EntryId, Index, Time};
use crate::replica::group::Ticket;
use crate::replica::group::requests::fence::{Fence, PipelineStart};
use crate::replica::group::requests::pending::Wait;
use crate::replica::router::forwarding::relay::Path;

/// A connection without requests keeps memory for at most this many, until its timer ends.
const KEPT_SLOTS: usize = 64;

/// The sums over the queues of all connections.
#[derive(Debug, Default)]
pub struct Loads {
    /// The number of requests that have begun, and have had to wait.
    pub waiting: usize,
    /// The number of writes among them that wait to be sent again.
    pub resends: usize,
    pub reading: usize,
    /// The number and the size of the requests that have come from no front end of this node.
    pub foreign: usize,
    pub foreign_bytes: usize,
    /// The writes that wait or are paused.
    pub writes: QueuedWrites,
}

/// The numbers of a connection's slots in some states.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// This includes the paused ones.
    pub waiting: usize,
    pub reading: usize,
    pub appended: usize,
    /// The changes of subscriptions that haven't taken effect.
    pub subscribing: usize,
}

impl Counts {
    /// The count that includes a slot in this state.
    #[inline]
    pub fn of(&mut self, state: &State) -> Option<&mut usize> {
        match state {
            State::Waiting => Some(&mut self.waiting),
            State::Reading(_) => Some(&mut self.reading),
            State::Appended { .. } => Some(&mut self.appended),
            State::Executed(Executor::Subscribers) => Some(&mut self.subscribing),
            State::Forwarded { .. } | State::Executed(_) => None,
        }
    }
}

/// The requests of a connection that are at the leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct Forwarded {
    /// The number of requests that have no reply yet.
    pub count: u32,
    /// The number of traced writes among them.
    pub traced: u32,
    /// The path on which more requests may follow them; `None` if it was broken since.
    pub path: Option<Path>,
    /// The id of the last write that was forwarded.
    pub last_write_id: Option<u64>,
    /// The highest number of a request that an inquiry has named. Only then can the leader refuse
    /// a request and execute the next.
    pub last_inquired: u64,
    /// The highest number of a request that has ended, or that writes without being traced.
    no_retry_before: u64,
}

impl Forwarded {
    /// Whether the next request may take this path. Earlier requests on another path may have to be
    /// sent again, ahead of it.
    pub fn may_follow(&self, path: Path) -> bool {
        self.count == 0 || self.path == Some(path)
    }

    /// Notes that this request may have had an effect, so that no earlier one may have one now.
    pub fn forbid_retries_before(&mut self, ticket: Ticket) {
        self.no_retry_before = self.no_retry_before.max(ticket.number);
    }

    /// Whether executing this request now would be out of order.
    pub fn is_overtaken(&self, ticket: Ticket) -> bool {
        self.no_retry_before > ticket.number
    }
}

/// See the [module](self).
///
/// Invariants: the numbers in `slots` rise, `counts` counts their states, and the last `paused` of them
/// are waiting.
#[derive(Debug, Default)]
pub struct RouterConnection {
    slots: VecDeque<Slot>,
    counts: Counts,
    paused: usize,
    /// No waiting slot has a lower number than this.
    waits_from: u64,
    /// The reason why the first waiting request didn't proceed when it was last tried.
    pub waits_for: Wait,
    /// Whether the connection is in the list of those that wait.
    pub is_listed: bool,
    /// What its first read waits for.
    pub awaited: Awaited,
    /// Present while its first request is [parked](super::parking).
    pub parked: Option<Restart>,
    pub window: Window,
    pub forwarded: Forwarded,
    /// Its last write, or the last entry that the leader had applied when it replied to a forwarded
    /// request. Later reads wait for this entry.
    pub last_write: EntryId,
    /// Its last write that this node has in its log, and the last such write that may free memory.
    pub last_appended: EntryId,
    pub last_removal: EntryId,
    /// The time at which the oldest request last ended without a failure, or the client last resumed.
    pub progress_at: Time,
    /// The time at which its deadline is looked at next.
    pub timer: Option<Time>,
    /// Whether the client has closed its sending side, so that it may be gone.
    pub has_hung_up: bool,
    /// Whether the connection has ended. The record stays until its requests have left the log and the
    /// leader.
    pub is_closed: bool,
    /// The number of the last request that has arrived.
    pub last_number: u64,
    /// The number of the last change of subscriptions that has had to wait for earlier writes.
    pub last_change: u64,
    /// The requests behind the last one that has failed.
    pub fence: Option<Fence>,
    pub pipeline_start: PipelineStart,
}

impl RouterConnection {
    #[inline]
    pub fn slots(&self) -> &VecDeque<Slot> {
        &self.slots
    }

    #[inline]
    pub fn slot_mut(&mut self, place: usize) -> &mut Slot {
        &mut self.slots[place]
    }

    #[inline]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether a request has no reply yet.
    #[inline]
    pub fn is_busy(&self) -> bool {
        !self.slots.is_empty()
    }

    /// The number of requests that have begun, and wait.
    #[inline]
    pub fn waiting_count(&self) -> usize {
        self.counts.waiting - self.paused
    }

    /// The number of requests that have begun. They are the first in the queue.
    #[inline]
    pub fn begun_count(&self) -> usize {
        self.slots.len() - self.paused
    }

    #[inline]
    pub fn is_paused(&self) -> bool {
        self.paused > 0
    }

    pub fn first_paused(&self) -> Option<&Slot> {
        self.slots.get(self.begun_count())
    }

    /// The position of the request with this number.
    #[inline]
    pub fn place_of(&self, number: u64) -> Option<usize> {
        // Most requests end as the oldest, and are tried as the newest.
        if self.slots.front()?.number() == number {
            return Some(0);
        }
        if self.slots.back()?.number() == number {
            return Some(self.slots.len() - 1);
        }
        self.slots.binary_search_by_key(&number, Slot::number).ok()
    }

    /// The position of the begun request that is the next to be tried.
    #[inline]
    pub fn first_waiting(&self) -> Option<usize> {
        let count = self.waiting_count();
        if count == 0 {
            return None;
        }

        // A request that has come back may be ahead of some that are still in flight.
        let usual = self.begun_count() - count;
        if usual == 0 || self.slots[usual - 1].number() < self.waits_from {
            return Some(usual);
        }
        let start = self.slots.partition_point(|slot| slot.number() < self.waits_from);
        (start..self.begun_count()).find(|&place| self.slots[place].is_waiting())
    }

    /// The begun request that is the next to be tried.
    pub fn first(&self) -> Option<&Slot> {
        self.first_waiting().map(|place| &self.slots[place])
    }

    /// The position of the first read that waits at this node.
    #[inline]
    pub fn first_reading(&self) -> Option<usize> {
        if self.counts.reading == 0 {
            return None;
        }
        self.slots.iter().position(|slot| slot.read().is_some())
    }

    /// Whether a change of subscriptions before this position hasn't taken effect yet.
    #[inline]
    pub fn is_subscribing_before(&self, place: usize) -> bool {
        let is_change =
            |slot: &Slot| matches!(slot.state(), State::Executed(Executor::Subscribers));
        self.counts.subscribing > 0 && self.slots.range(..place).any(is_change)
    }

    /// The tickets of the matching requests, in order.
    pub fn tickets(&self, matches: impl Fn(&Slot) -> bool) -> Vec<Ticket> {
        self.slots.iter().filter(|slot| matches(slot)).map(|slot| slot.pending.ticket).collect()
    }

    /// The entry of its last write that this node has in its log, while such a write has no reply.
    #[inline]
    pub fn pending_write(&self) -> Option<EntryId> {
        (self.counts.appended > 0).then_some(self.last_appended)
    }

    /// The index of an entry that its answered requests have seen; 0 while it has a write in this
    /// node's log.
    pub fn last_seen_index(&self) -> Index {
        if self.counts.appended > 0 { Index(0) } else { self.last_write.index }
    }

    /// Whether a new request would wait for no earlier read or write at this node.
    #[inline]
    pub fn is_idle(&self, applied: EntryId) -> bool {
        self.counts.reading == 0 && self.last_write <= applied
    }

    /// Whether its reads can't be forwarded ahead of its next request. A former leader can still have a
    /// write that was sent after them. Stale reads stay, because this node serves them without a leader.
    #[inline]
    pub fn has_reads_that_stay(&self) -> bool {
        // The reads behind a linearizable one have a read index too.
        let is_stale =
            |place: usize| self.slots[place].read().is_some_and(|read| read.read_id.is_none());
        self.counts.reading > 0
            && (self.counts.appended > 0 || self.first_reading().is_some_and(is_stale))
    }

    /// Adds a waiting request that has begun, or is `paused`. Returns its position.
    #[inline]
    pub fn push(&mut self, loads: &mut Loads, slot: Slot, is_paused: bool) -> usize {
        let number = slot.number();
        self.last_number = self.last_number.max(number);
        self.note_waiting(number);
        self.counts.waiting += 1;
        self.paused += usize::from(is_paused);
        loads.foreign += usize::from(slot.foreign_bytes > 0);
        loads.foreign_bytes += slot.foreign_bytes;

        if self.slots.back().is_none_or(|last| last.number() < number) {
            self.slots.push_back(slot);
            return self.slots.len() - 1;
        }
        // These are the writes of a bundle, or requests that the node has made itself.
        let place = self.slots.partition_point(|other| other.number() < number);
        self.slots.insert(place, slot);
        place
    }

    #[inline]
    fn note_waiting(&mut self, number: u64) {
        self.waits_from =
            if self.counts.waiting == 0 { number } else { self.waits_from.min(number) };
    }

    /// Enters a waiting request into the sums of all queues, unless it is there.
    pub fn list(&mut self, loads: &mut Loads, place: usize) {
        let has_begun = place < self.begun_count();
        let slot = &mut self.slots[place];
        if slot.listing.is_some() {
            return;
        }

        slot.listing = Some(Listing { record: loads.writes.add(&slot.pending.request), has_begun });
        loads.waiting += usize::from(has_begun);
        loads.resends += usize::from(has_begun && slot.pending.has_come_back);
    }

    /// Takes a request out of the counts of its state.
    #[inline]
    fn leave_state(&mut self, loads: &mut Loads, place: usize, exit: Exit) {
        let slot = &mut self.slots[place];
        if let Some(count) = self.counts.of(&slot.state) {
            *count -= 1;
        }
        loads.reading -= usize::from(slot.read().is_some());

        if let Some(Listing { record, has_begun }) = slot.listing.take() {
            loads.writes.remove(&record, exit);
            loads.waiting -= usize::from(has_begun);
            loads.resends -= usize::from(has_begun && slot.pending.has_come_back);
        }
    }

    /// Changes the state of a begun request, and returns the old one.
    #[inline]
    pub fn set_state(&mut self, loads: &mut Loads, place: usize, state: State) -> State {
        let is_first_waiting = self.first_waiting() == Some(place);
        self.leave_state(loads, place, Exit::Proceeds);

        let number = self.slots[place].number();
        match state {
            State::Waiting => self.note_waiting(number),
            _ if is_first_waiting => self.waits_from = number + 1,
            _ => {}
        }
        if let Some(count) = self.counts.of(&state) {
            *count += 1;
        }
        loads.reading += usize::from(matches!(state, State::Reading(_)));
        std::mem::replace(&mut self.slots[place].state, state)
    }

    /// Lets the reads from this position on wait for log time, while they match.
    pub fn set_stamps(&mut self, start: usize, stamp_ms: u64, matches: impl Fn(Read) -> bool) {
        for slot in self.slots.range_mut(start..) {
            match &mut slot.state {
                State::Reading(read) if matches(*read) => read.stamp_ms = stamp_ms,
                State::Reading(_) | State::Waiting => return,
                _ => {}
            }
        }
    }

    /// Pauses the last begun request, which has had no effect and has no charge.
    pub fn pause_last(&mut self, loads: &mut Loads) {
        let place = self.begun_count() - 1;
        self.set_state(loads, place, State::Waiting);
        self.paused += 1;
        self.list(loads, place);
    }

    /// Lets the first paused request begin.
    pub fn release_first(&mut self, loads: &mut Loads) {
        let place = self.begun_count();
        self.paused -= 1;
        self.set_state(loads, place, State::Waiting);
    }

    /// Removes a request.
    #[inline]
    pub fn remove(&mut self, loads: &mut Loads, place: usize, exit: Exit) -> Slot {
        self.paused -= usize::from(place >= self.begun_count());
        self.leave_state(loads, place, exit);

        let slot = if place == 0 { self.slots.pop_front() } else { self.slots.remove(place) };
        let slot = slot.expect("the position has a slot");
        loads.foreign -= usize::from(slot.foreign_bytes > 0);
        loads.foreign_bytes -= slot.foreign_bytes;
        if self.slots.is_empty() && self.slots.capacity() > KEPT_SLOTS {
            self.free_slots();
        }
        slot
    }

    /// Frees the memory of an empty queue.
    pub fn free_slots(&mut self) {
        self.slots = VecDeque::new();
    }

    /// The request at a position, what is in flight before it, and the window into which it has to fit.
    #[inline]
    pub fn for_charge(&mut self, place: usize) -> (&mut Slot, Flight, &mut Window) {
        let flight = self.flight_before(place);
        (&mut self.slots[place], flight, &mut self.window)
    }

    /// What is in flight before this position.
    #[inline]
    pub fn flight_before(&self, place: usize) -> Flight {
        Flight {
            oldest: self.slots.front().filter(|_| place > 0).map(Slot::number),
            last_write: self.last_write,
            has_pending_write: self.counts.appended > 0,
        }
    }

    /// Lets the requests of the next pipeline pass.
    pub fn lift_fence(&mut self, next: PipelineStart) {
        if let Some(fence) = &mut self.fence {
            fence.lift(next);
        }
    }
}
