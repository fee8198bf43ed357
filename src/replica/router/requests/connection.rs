//! One record with everything that the router knows about the requests of a connection.
//!
//! The record has one queue, with the requests that have had no effect yet. A mark divides it:
//!
//! ```text
//!  in the group or at the leader | begun, and waiting | paused
//!                                ^ front              ^ mark    ^ back
//! ```
//!
//! A *begun* request is charged to the [window](super::backpressure), and waits for the cluster.
//! A *paused* one waits for room in that window. Only the request at the front can proceed, so
//! requests leave in the order of their numbers, and the work of a turn doesn't grow with the
//! length of a pipeline.

use std::collections::VecDeque;

use super::backpressure::Window;
use super::queued_writes::{Exit, QueuedWrite, QueuedWrites};
use crate::raft::Time;
use crate::replica::group::admission::route::Older;
use crate::replica::group::requests::buffers::if_large;
use crate::replica::group::requests::fence::{Fence, PipelineStart};
use crate::replica::group::requests::pending::{PendingRequest, Wait};
use crate::replica::router::forwarding::relay::Path;

/// The number of requests and the memory that they take.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    pub count: usize,
    pub bytes: usize,
    /// The part of these bytes that large requests take.
    pub large_bytes: usize,
    /// The number of writes among them that wait to be sent again.
    pub resends: usize,
}

/// The sums over the queues of all connections.
#[derive(Debug, Default)]
pub struct Loads {
    /// The requests that have begun, and wait for the cluster.
    pub waiting: Load,
    /// The requests that wait for room in their connection's window.
    pub paused: Load,
    /// The writes among both.
    pub writes: QueuedWrites,
}

impl Load {
    /// The memory of the requests that aren't large.
    #[inline]
    pub fn small_bytes(&self) -> usize {
        self.bytes - self.large_bytes
    }

    fn add(&mut self, queued: &Queued) {
        self.count += 1;
        self.bytes += queued.bytes;
        self.large_bytes += if_large(queued.bytes);
        self.resends += usize::from(queued.is_resend);
    }

    fn remove(&mut self, queued: &Queued) {
        self.count -= 1;
        self.bytes -= queued.bytes;
        self.large_bytes -= if_large(queued.bytes);
        self.resends -= usize::from(queued.is_resend);
    }
}

#[derive(Debug)]
struct Queued {
    pending: PendingRequest,
    /// The size of the request, and whether it has come back. Both stay known after the group has
    /// taken it.
    bytes: usize,
    is_resend: bool,
    record: QueuedWrite,
}

impl Queued {
    fn of(pending: PendingRequest, writes: &mut QueuedWrites) -> Self {
        let record = writes.add(&pending.request);
        Self {
            bytes: pending.request.size_bytes(),
            is_resend: pending.has_come_back,
            record,
            pending,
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
    pub fn forbid_retries_before(&mut self, pending: &PendingRequest) {
        self.no_retry_before = self.no_retry_before.max(pending.ticket.number);
    }

    /// Whether executing this request now would be out of order.
    pub fn is_overtaken(&self, pending: &PendingRequest) -> bool {
        self.no_retry_before > pending.ticket.number
    }
}

/// See the [module](self).
///
/// Invariants: the numbers in `queue` rise, and `mark` is at most its length.
#[derive(Debug, Default)]
pub struct RouterConnection {
    queue: VecDeque<Queued>,
    /// The number of begun requests, which is the position of the first paused one.
    mark: usize,
    /// The reason why the first request didn't proceed when it was last tried.
    pub waits_for: Wait,
    /// Whether the connection is in the list of those that wait.
    pub is_listed: bool,
    pub window: Window,
    pub forwarded: Forwarded,
    /// The time at which a request last ended without a failure, or the client last resumed.
    pub progress_at: Time,
    /// Whether the client has closed its sending side, so that it may be gone.
    pub has_hung_up: bool,
    /// The number of the last request that has arrived.
    pub last_number: u64,
    /// The requests behind the last one that has failed.
    pub fence: Option<Fence>,
    pub pipeline_start: PipelineStart,
}

impl RouterConnection {
    /// Whether a begun request waits.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        self.mark > 0
    }

    #[inline]
    pub fn is_paused(&self) -> bool {
        self.queue.len() > self.mark
    }

    /// Whether a request of a client of this node has no reply yet.
    pub fn is_busy(&self) -> bool {
        self.window.oldest().is_some() || self.is_paused()
    }

    /// The begun request that is next.
    pub fn first(&self) -> Option<&PendingRequest> {
        self.queue.front().filter(|_| self.has_waiting()).map(|queued| &queued.pending)
    }

    /// The begun request that is last.
    pub fn last_waiting(&self) -> Option<&PendingRequest> {
        self.queue.get(self.mark.checked_sub(1)?).map(|queued| &queued.pending)
    }

    /// The older writes of the keys of the first request, if that has a fast path.
    pub fn older_than_first(&self, loads: &Loads) -> Older {
        let first = self.queue.front().filter(|queued| queued.pending.fast_path.is_some());
        first.map_or(Older::None, |queued| loads.writes.before(&queued.record))
    }

    /// All requests in the queue, begun or paused, in order.
    pub fn queued(&self) -> impl Iterator<Item = &PendingRequest> {
        self.queue.iter().map(|queued| &queued.pending)
    }

    /// The number of begun requests. They are the first in the queue.
    pub fn waiting_count(&self) -> usize {
        self.mark
    }

    /// The begun requests, in order.
    pub fn waiting_mut(&mut self) -> impl Iterator<Item = &mut PendingRequest> {
        self.queue.iter_mut().take(self.mark).map(|queued| &mut queued.pending)
    }

    /// The begun request that is next, and the window that has its charge.
    pub fn first_with_window(&mut self) -> Option<(&mut PendingRequest, &mut Window)> {
        let first = self.queue.front_mut().filter(|_| self.mark > 0)?;
        Some((&mut first.pending, &mut self.window))
    }

    /// The first paused request, and the window into which it has to fit.
    pub fn first_paused(&mut self) -> Option<(&mut PendingRequest, &mut Window)> {
        Some((&mut self.queue.get_mut(self.mark)?.pending, &mut self.window))
    }

    /// Adds a begun request. It is usually the newest, but one that is sent again gets its old place.
    pub fn add_waiting(&mut self, loads: &mut Loads, pending: PendingRequest) {
        let queued = Queued::of(pending, &mut loads.writes);
        loads.waiting.add(&queued);
        let place = self.insert(queued, 0, self.mark);
        debug_assert!(self.is_in_order_at(place), "a begun request is after a paused one");
        self.mark += 1;
    }

    /// Adds a paused request. It is usually the newest, but a read may have been taken back.
    pub fn add_paused(&mut self, loads: &mut Loads, pending: PendingRequest) {
        let queued = Queued::of(pending, &mut loads.writes);
        loads.paused.add(&queued);
        let place = self.insert(queued, self.mark, self.queue.len());
        debug_assert!(self.is_in_order_at(place), "a paused request is before a begun one");
    }

    /// Inserts a request by its number, between two positions. Returns its position.
    fn insert(&mut self, queued: Queued, start: usize, end: usize) -> usize {
        let ticket = queued.pending.ticket;
        let place = self.queue.partition_point(|other| other.pending.ticket <= ticket);
        let place = place.clamp(start, end);
        self.queue.insert(place, queued);
        place
    }

    fn is_in_order_at(&self, place: usize) -> bool {
        let around = self.queue.iter().skip(place.saturating_sub(1)).take(3);
        around.is_sorted_by_key(|queued| queued.pending.ticket)
    }

    /// Removes the first request, which has to be a begun one.
    pub fn pop_waiting(&mut self, loads: &mut Loads, exit: Exit) -> PendingRequest {
        assert!(self.has_waiting(), "a paused request must not leave the queue");
        let queued = self.queue.pop_front().expect("the mark is within the queue");
        debug_assert!(self.first().is_none_or(|next| queued.pending.ticket <= next.ticket));
        self.mark -= 1;
        loads.waiting.remove(&queued);
        loads.writes.remove(&queued.record, exit);
        queued.pending
    }

    /// Removes the first paused request, so that it can begin.
    pub fn pop_paused(&mut self, loads: &mut Loads) -> PendingRequest {
        let queued = self.queue.remove(self.mark).expect("the connection is paused");
        loads.paused.remove(&queued);
        loads.writes.remove(&queued.record, Exit::Proceeds);
        queued.pending
    }

    /// Removes the matching requests, in order. `matches` is told whether a request is paused.
    pub fn take(
        &mut self,
        loads: &mut Loads,
        matches: impl Fn(&PendingRequest, bool) -> bool,
    ) -> Vec<PendingRequest> {
        let mark = self.mark;
        let mut places = self.queue.iter().enumerate();
        if !places.any(|(place, queued)| matches(&queued.pending, place >= mark)) {
            return Vec::new();
        }

        let mut taken = Vec::new();
        for (place, queued) in std::mem::take(&mut self.queue).into_iter().enumerate() {
            let is_paused = place >= mark;
            if !matches(&queued.pending, is_paused) {
                self.queue.push_back(queued);
                continue;
            }

            if is_paused {
                loads.paused.remove(&queued);
            } else {
                loads.waiting.remove(&queued);
                self.mark -= 1;
            }
            loads.writes.remove(&queued.record, Exit::Ended);
            taken.push(queued.pending);
        }
        taken
    }

    /// Frees the memory of an empty queue, which a pipeline may have made large.
    pub fn shrink(&mut self) {
        if self.queue.is_empty() && self.queue.capacity() > KEPT_REQUESTS {
            self.queue = VecDeque::new();
        }
    }

    /// Whether the request with this number is behind one of the same client that has no reply, and
    /// behind none that has failed. Its timeout doesn't run then.
    pub fn is_behind_own(&self, number: u64) -> bool {
        self.window.oldest().is_some_and(|oldest| oldest < number) && !self.is_fenced(number)
    }

    /// Lets the requests of the next pipeline pass.
    pub fn lift_fence(&mut self, next: PipelineStart) {
        if let Some(fence) = &mut self.fence {
            fence.lift(next);
        }
    }

    /// Whether the request with this number is behind a failed one of its pipeline.
    pub fn is_fenced(&self, number: u64) -> bool {
        self.fence.as_ref().is_some_and(|fence| fence.covers(number))
    }
}

/// An idle connection keeps memory for this many waiting requests.
const KEPT_REQUESTS: usize = 4;
