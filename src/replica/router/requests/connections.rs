//! The table of all [connections](super::connection), and the lists of those that need attention.
//!
//! A client of this node has a record from its first request until it closes. The end of another
//! node's connection isn't reported here, so that has a record only while it has requests waiting.

use std::collections::BTreeSet;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::backpressure::Totals;
use super::bursts::{Bursts, TimeoutStarts};
use super::connection::{Forwarded, Loads, RouterConnection};
use super::queued_writes::Exit;
use crate::raft::Time;
use crate::replica::group::requests::deadlines::leader_busy;
use crate::replica::group::requests::fence::{Fence, PipelineStart};
use crate::replica::group::requests::pending::{PendingRequest, Wait};
use crate::replica::group::{Group, RequestSource, Ticket};
use crate::request::{ErrorKind, Reply};

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Connections {
    /// The time of the present turn.
    pub now: Time,
    table: HashMap<u64, RouterConnection, FixedState>,
    pub loads: Loads,
    pub totals: Totals,
    pub bursts: Bursts,
    /// The connections with begun requests, in the order in which they are tried. One whose
    /// requests have left stays in the list until the end of the turn.
    waiting: Vec<u64>,
    /// The paused connections whose next requests can begin.
    due: BTreeSet<u64>,
    /// The connections whose pause, window or fence has to be looked at before the turn ends.
    changed: BTreeSet<u64>,
    /// The idle connections whose many records of writes are freed once this node has applied those.
    idle_writers: BTreeSet<u64>,
}

impl Connections {
    #[inline]
    pub fn get(&self, id: u64) -> Option<&RouterConnection> {
        self.table.get(&id)
    }

    #[inline]
    pub fn get_mut(&mut self, id: u64) -> Option<&mut RouterConnection> {
        self.table.get_mut(&id)
    }

    /// All records with the numbers of their connections, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &RouterConnection)> {
        self.table.iter().map(|(&id, connection)| (id, connection))
    }

    /// The forwarded requests of a connection, which gets a record if it has none.
    pub fn forwarded_mut(&mut self, id: u64) -> &mut Forwarded {
        &mut self.table.entry(id).or_default().forwarded
    }

    /// Whether a connection has a request that has begun, and waits.
    #[inline]
    pub fn has_waiting(&self, id: u64) -> bool {
        self.loads.waiting.count > 0 && self.get(id).is_some_and(RouterConnection::has_waiting)
    }

    /// Whether a connection has a request in its queue, begun or paused.
    #[inline]
    pub fn has_queued(&self, id: u64) -> bool {
        self.has_waiting(id)
            || (self.loads.paused.count > 0
                && self.get(id).is_some_and(RouterConnection::is_paused))
    }

    /// Whether a client of this node has a request without a reply.
    pub fn is_busy(&self, id: u64) -> bool {
        self.get(id).is_some_and(RouterConnection::is_busy)
    }

    /// The clients of this node that have a request without a reply.
    pub fn busy(&self) -> impl Iterator<Item = u64> {
        self.table.iter().filter(|(_, connection)| connection.is_busy()).map(|(&id, _)| id)
    }

    /// The connections that may have begun requests, in the order in which they are to be tried.
    pub fn waiting(&self) -> &[u64] {
        &self.waiting
    }

    /// Moves the connections that have had their turn behind the others. Without this, one client's
    /// pipeline could starve all other clients.
    pub fn move_back(&mut self, served: &BTreeSet<u64>) {
        if !served.is_empty() {
            self.waiting.sort_by_key(|id| served.contains(id));
        }
    }

    /// Notes a new request, and charges it to its window. Returns false if it has to be paused.
    #[inline]
    pub fn admit(&mut self, group: &mut Group, pending: &mut PendingRequest) -> bool {
        let Ticket { connection, number } = pending.ticket;
        if !pending.ticket.source().is_own_client() {
            return true;
        }

        let connection = self.table.entry(connection).or_default();
        connection.last_number = number;
        !connection.is_paused() && connection.window.charge(&mut self.totals, group, pending)
    }

    /// Reserves the memory for a large request that isn't queued, or says why it has to wait.
    pub fn reserve(&mut self, group: &Group, pending: &mut PendingRequest) -> Result<(), Wait> {
        let connection = self.table.get_mut(&pending.ticket.connection);
        let window = &mut connection.expect("its arrival has made a record").window;
        self.bursts.reserve(group, self.now, &mut self.totals, window, pending)
    }

    /// Reserves the memory for the first request of a connection. Returns false if it has to wait.
    pub fn reserve_for_first(&mut self, group: &Group, id: u64) -> bool {
        let connection = self.table.get_mut(&id).expect("the connection has a request");
        let (first, window) = connection.first_with_window().expect("that request has begun");
        let Err(reason) = self.bursts.reserve(group, self.now, &mut self.totals, window, first)
        else {
            return true;
        };
        connection.waits_for = reason;
        false
    }

    /// Whether a further large request may begin, although others wait.
    pub fn has_room_for_large(&self, group: &Group) -> bool {
        let Loads { waiting, paused, .. } = &self.loads;
        let room_bytes =
            self.bursts.buffers.bytes_for_requests().saturating_sub(paused.large_bytes);
        waiting.large_bytes < room_bytes.max(group.config().max_pending_bytes)
    }

    /// Notes that a client has closed its sending side.
    pub fn note_hang_up(&mut self, id: u64) {
        if let Some(connection) = self.table.get_mut(&id) {
            connection.has_hung_up = true;
        }
    }

    /// Queues a request that wasn't admitted.
    pub fn pause(&mut self, pending: PendingRequest) {
        let id = pending.ticket.connection;
        let connection = self.table.get_mut(&id).expect("its arrival has made a record");
        connection.add_paused(&mut self.loads, pending);
        self.changed.insert(id);
    }

    /// Queues a begun request. Its `reason` is absent if it only waits behind earlier ones.
    pub fn queue(&mut self, pending: PendingRequest, reason: Option<Wait>) {
        let Ticket { connection: id, number } = pending.ticket;
        let connection = self.table.entry(id).or_default();
        connection.last_number = connection.last_number.max(number);
        connection.waits_for = reason.unwrap_or(connection.waits_for);
        connection.add_waiting(&mut self.loads, pending);

        if !connection.is_listed {
            connection.is_listed = true;
            self.waiting.push(id);
        }
    }

    /// Queues the writes of a bundle, which take over its place and its charge.
    pub fn queue_split(&mut self, writes: Vec<PendingRequest>) {
        let id = writes[0].ticket.connection;
        let connection = self.table.get_mut(&id).expect("the bundle's arrival has made a record");
        connection.window.split_charge(&mut self.totals, &writes);

        for write in writes {
            self.queue(write, None);
        }
    }

    /// Removes the first request of a connection, which has to be a begun one.
    pub fn pop(&mut self, id: u64, exit: Exit) -> PendingRequest {
        let connection = self.table.get_mut(&id).expect("the connection has a request");
        connection.pop_waiting(&mut self.loads, exit)
    }

    /// Removes the matching begun requests of one connection, in order.
    pub fn take_of(
        &mut self,
        id: u64,
        matches: impl Fn(&PendingRequest) -> bool,
    ) -> Vec<PendingRequest> {
        let Some(connection) = self.table.get_mut(&id) else { return Vec::new() };
        connection.take(&mut self.loads, |pending, is_paused| !is_paused && matches(pending))
    }

    /// Removes the matching begun requests of all connections.
    pub fn take(&mut self, matches: impl Fn(&PendingRequest) -> bool) -> Vec<PendingRequest> {
        let mut taken = Vec::new();
        for id in self.waiting.clone() {
            taken.extend(self.take_of(id, &matches));
        }
        taken
    }

    /// Notes that a request has failed, and removes the writes that must not follow it. Returns them
    /// with their errors.
    pub fn raise_fence(&mut self, ticket: Ticket, reply: &Reply) -> Vec<(Ticket, Reply)> {
        let Some(connection) = self.table.get_mut(&ticket.connection) else { return Vec::new() };

        // The later writes of another node may only be refused with BUSY. After any other error,
        // that node would repeat them, perhaps behind a still later write that is already on its
        // way here.
        let reply = match (ticket.source(), reply) {
            (RequestSource::Peer, Reply::Error(ErrorKind::NoLeader, _)) => return Vec::new(),
            (RequestSource::Peer, Reply::Error(ErrorKind::Unknown, _)) => &leader_busy(),
            _ => reply,
        };

        // A request in flight may come back, so an earlier fence has to stay for it.
        let oldest = connection.window.oldest().unwrap_or(ticket.number).min(ticket.number);
        let end = connection.pipeline_start.end_of_fence(ticket.number);
        let fence =
            Fence::behind(reply, ticket.number, end).joined(connection.fence.take(), oldest);

        let refused =
            connection.take(&mut self.loads, |pending, _| fence.refusal_of(pending).is_some());
        let error_of =
            |pending: &PendingRequest| Some((pending.ticket, fence.refusal_of(pending)?));
        let refused = refused.iter().filter_map(error_of).collect();

        connection.fence = Some(fence);
        self.changed.insert(ticket.connection);
        refused
    }

    /// Notes that this request will begin a new pipeline.
    pub fn lift_fence(&mut self, next: Ticket) {
        let Some(connection) = self.table.get_mut(&next.connection) else { return };
        if has_front_end(next.connection, connection) {
            connection.pipeline_start = PipelineStart(next.number);
            connection.lift_fence(connection.pipeline_start);
        }
        self.changed.insert(next.connection);
    }

    /// Notes that a request of another node has ended without a failure.
    #[inline]
    pub fn note_progress(&mut self, ticket: Ticket) {
        if self.loads.waiting.count > 0
            && let Some(connection) = self.table.get_mut(&ticket.connection)
            && connection.first().is_some_and(|first| ticket < first.ticket)
        {
            connection.progress_at = self.now;
        }
    }

    /// Notes that the client has taken the replies before this request. That counts only while the
    /// request is the first paused one.
    pub fn resume(&mut self, ticket: Ticket) {
        let Some(connection) = self.table.get_mut(&ticket.connection) else { return };
        if connection.first_paused().is_none_or(|(first, _)| first.ticket != ticket) {
            return;
        }

        // The time that the client has taken doesn't count. But taking errors restarts no timeout,
        // or each window of a pipeline would wait a whole one for a leader.
        if connection.window.awaits_client() {
            connection.progress_at = self.now;
        }
        connection.window.resume();
        if connection.window.can_go_on() {
            self.due.insert(ticket.connection);
        }
    }

    /// Removes the next paused request that fits into its window, and charges it.
    pub fn release_next(&mut self, group: &mut Group) -> Option<PendingRequest> {
        loop {
            let &id = self.due.first()?;
            let connection = self.table.get_mut(&id).expect("a closed connection isn't due");
            if let Some((next, window)) = connection.first_paused()
                && window.charge(&mut self.totals, group, next)
            {
                window.note_release();
                return Some(connection.pop_paused(&mut self.loads));
            }
            self.due.remove(&id);
            self.changed.insert(id);
        }
    }

    /// Whether the next turn tries to begin the paused requests of a connection.
    pub fn is_due(&self, id: u64) -> bool {
        self.due.contains(&id)
    }

    /// Whether the next turn has paused requests to begin.
    pub fn is_any_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Ends a turn with these replies. Returns the pauses that the front ends have to be told
    /// about.
    pub fn end_turn(&mut self, group: &mut Group, replies: &[(Ticket, Reply)]) -> Vec<Ticket> {
        self.totals.tried_rows = 0;
        for (ticket, reply) in replies {
            self.discharge(*ticket, reply);
        }

        let mut pauses = Vec::new();
        while let Some(id) = self.changed.pop_first() {
            // Any other sender of requests learns of a failure at the end of this turn.
            if let Some(connection) = self.table.get_mut(&id)
                && !has_front_end(id, connection)
            {
                connection.lift_fence(PipelineStart(connection.last_number + 1));
            }
            pauses.extend(self.update_pause(group, id));
        }

        self.unlist_idle();
        let progress = self.bursts.end_turn(group, self.now, &mut self.totals);
        if progress != TimeoutStarts::default() {
            self.restart_timeouts(&progress);
        }
        if !self.idle_writers.is_empty() {
            self.free_records_of_writes(group);
        }
        pauses
    }

    #[inline]
    fn discharge(&mut self, Ticket { connection: id, number }: Ticket, reply: &Reply) {
        let Some(connection) = self.table.get_mut(&id) else { return };
        let is_paused = connection.is_paused();
        let is_oldest = connection.window.oldest() == Some(number);
        if !connection.window.discharge(&mut self.totals, number, reply, is_paused) {
            return;
        }

        // A later request that is answered at once, such as INFO, must not prolong an earlier one's wait.
        if is_oldest && !Fence::is_caused_by(reply) {
            connection.progress_at = self.now;
        }

        if is_paused || connection.window.is_overrun() {
            self.changed.insert(id);
        }
        if is_paused && connection.window.can_go_on() {
            self.due.insert(id);
        }
        if connection.window.is_idle_with_many_writes() {
            self.idle_writers.insert(id);
        }
    }

    /// Restarts the timeouts of the requests that wait for memory. The client of another shard's node
    /// has its deadline there, and this node wouldn't see it hang up.
    fn restart_timeouts(&mut self, progress: &TimeoutStarts) {
        for &id in &self.waiting {
            let connection = self.table.get_mut(&id).expect("a listed connection has a record");
            if let Some(at) = progress.at(connection.waits_for)
                && RequestSource::of(id) == RequestSource::Client
                && !connection.has_hung_up
            {
                connection.progress_at = connection.progress_at.max(at);
            }
        }
    }

    fn free_records_of_writes(&mut self, group: &Group) {
        self.idle_writers.retain(|&id| {
            let Some(connection) = self.table.get_mut(&id) else { return false };
            connection.window.forget_writes_if_idle(group, id);
            connection.window.is_idle_with_many_writes()
        });
    }

    /// Returns the first paused request of a connection, if its front end doesn't know that yet.
    fn update_pause(&mut self, group: &mut Group, id: u64) -> Option<Ticket> {
        let connection = self.table.get_mut(&id)?;
        if connection.window.is_overrun() {
            for read in connection.window.take_back_reads(&mut self.totals, group, id) {
                connection.add_paused(&mut self.loads, read);
            }
        }

        let Some((first, window)) = connection.first_paused() else {
            connection.window.end_pause();
            connection.shrink();
            self.due.remove(&id);
            return None;
        };

        // A later reply of this turn may have filled the client's buffer. And if nothing is in
        // flight, no reply will come that could make the connection due.
        if !window.can_go_on() {
            self.due.remove(&id);
        } else if window.oldest().is_none() {
            self.due.insert(id);
        }

        let is_announced = window.announced == Some(first.ticket.number);
        window.announced = Some(first.ticket.number);
        if is_announced { None } else { Some(first.ticket) }
    }

    /// Takes the connections without begun requests out of the list.
    fn unlist_idle(&mut self) {
        self.waiting.retain(|id| {
            let Some(connection) = self.table.get_mut(id) else { return false };
            if connection.has_waiting() {
                return true;
            }

            connection.is_listed = false;
            connection.shrink();
            if RequestSource::of(*id) == RequestSource::Peer {
                self.table.remove(id);
            }
            false
        });
    }

    /// Forgets a connection. Its queued requests have had no effect, and its forwarded ones are
    /// neither answered nor sent again.
    pub fn close(&mut self, id: u64) {
        let Some(mut connection) = self.table.remove(&id) else { return };
        connection.take(&mut self.loads, |_, _| true);
        connection.window.close(&mut self.totals);
        self.due.remove(&id);
    }
}

/// Whether a connection's requests come straight from a front end, and not from another node or from
/// the sharding layer, which has fences of its own.
fn has_front_end(id: u64, connection: &RouterConnection) -> bool {
    let last = Ticket { connection: id, number: connection.last_number };
    last.source() == RequestSource::Client && !last.is_numbered_by_shards()
}
