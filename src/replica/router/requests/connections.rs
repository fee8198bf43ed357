//! The table of all [connections](super::connection), and the lists of those that need attention.
//!
//! A client of this node has a record from its first request until it closes. The end of another
//! node's connection isn't reported here, so its record ends with its timer.

mod pauses;

use std::collections::BTreeSet;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::backpressure::Totals;
use super::connection::{Loads, RouterConnection};
use super::parking::Claims;
use super::queued_writes::Exit;
use super::read_lists::ReadLists;
use super::slot::{Executor, Slot, State};
use super::timers::{Timers, first_look_at};
use crate::raft::Time;
use crate::replica::group::requests::deadlines::leader_busy;
use crate::replica::group::requests::fence::{Fence, PipelineStart};
use crate::replica::group::requests::pending::{PendingRequest, Wait};
use crate::replica::group::{Group, RequestSource, Ticket};
use crate::request::{ErrorKind, Reply};

/// The records of the connections, by their numbers.
pub type Table = HashMap<u64, RouterConnection, FixedState>;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Connections {
    /// The time of the present turn.
    pub now: Time,
    /// The last time at which this node had a leader with a majority.
    pub leader_at: Time,
    pub table: Table,
    pub loads: Loads,
    pub totals: Totals,
    pub claims: Claims,
    pub read_lists: ReadLists,
    pub timers: Timers,
    /// The connections with begun requests that wait, in the order in which they are tried. One whose
    /// requests have left stays in the list until the end of the turn.
    waiting: Vec<u64>,
    /// Whether a request has ended for which a waiting one of its connection has waited.
    pub has_freed_waiting: bool,
    /// The paused connections whose next requests can begin.
    due: BTreeSet<u64>,
    /// The connections whose pause, window or fence has to be looked at before the turn ends.
    changed: BTreeSet<u64>,
    /// The idle connections whose many records of writes are freed once this node has applied those.
    idle_writers: BTreeSet<u64>,
}

/// A slot, by the record of its connection and its position there.
pub struct Found<'a> {
    pub connection: &'a mut RouterConnection,
    pub place: usize,
    loads: &'a mut Loads,
}

impl Found<'_> {
    #[inline]
    pub fn slot(&mut self) -> &mut Slot {
        self.connection.slot_mut(self.place)
    }

    /// Changes the state of the request, and returns the old one.
    #[inline]
    pub fn set_state(&mut self, state: State) -> State {
        self.connection.set_state(self.loads, self.place, state)
    }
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

    /// The slot of a request that has no reply yet.
    #[inline]
    pub fn slot(&self, ticket: Ticket) -> Option<&Slot> {
        let connection = self.get(ticket.connection)?;
        Some(&connection.slots()[connection.place_of(ticket.number)?])
    }

    /// Finds the slot of a request that has no reply yet, in order to change it.
    #[inline]
    pub fn find(&mut self, ticket: Ticket) -> Option<Found<'_>> {
        let connection = self.table.get_mut(&ticket.connection)?;
        let place = connection.place_of(ticket.number)?;
        Some(Found { connection, place, loads: &mut self.loads })
    }

    /// The tickets of the matching requests of one connection, in order.
    pub fn tickets_of(&self, id: u64, matches: impl Fn(&Slot) -> bool) -> Vec<Ticket> {
        self.get(id).map_or_else(Vec::new, |connection| connection.tickets(matches))
    }

    /// Whether a connection has a request that has begun, and has had to wait.
    #[inline]
    pub fn has_waiting(&self, id: u64) -> bool {
        self.loads.waiting > 0
            && self.get(id).is_some_and(|connection| connection.waiting_count() > 0)
    }

    /// Whether a request is paused, and an earlier one of its connection is too.
    pub fn is_behind_paused(&self, ticket: Ticket) -> bool {
        let Some(connection) = self.get(ticket.connection) else { return false };
        connection.place_of(ticket.number).is_some_and(|place| place > connection.begun_count())
    }

    /// Whether a connection has a request without a reply.
    pub fn is_busy(&self, id: u64) -> bool {
        self.get(id).is_some_and(RouterConnection::is_busy)
    }

    /// The clients of this node that have a request without a reply.
    pub fn busy(&self) -> impl Iterator<Item = u64> {
        let busy = self.table.iter().filter(|(_, connection)| connection.is_busy());
        busy.map(|(&id, _)| id).filter(|&id| RequestSource::of(id).is_own_client())
    }

    /// The connections that may have begun requests that wait, in the order in which they are to be tried.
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

    /// Gives a slot to a request that has no window, because it is of this node or of another one.
    pub fn add(&mut self, pending: PendingRequest) {
        let id = pending.ticket.connection;
        let connection = self.table.entry(id).or_default();
        self.timers.look_by(id, connection, first_look_at(&pending));
        connection.push(&mut self.loads, Slot::new(pending), false);
    }

    /// Lets a begun request wait. Its `reason` is absent if it only waits behind earlier ones.
    pub fn let_wait(&mut self, ticket: Ticket, reason: Option<Wait>) {
        let Some(Found { connection, place, loads }) = self.find(ticket) else { return };
        connection.waits_for = reason.unwrap_or(connection.waits_for);
        connection.list(loads, place);

        if !std::mem::replace(&mut connection.is_listed, true) {
            self.waiting.push(ticket.connection);
        }
    }

    /// Lets a request wait again that was in flight, and has had no effect.
    pub fn take_back(&mut self, ticket: Ticket) {
        let Some(mut found) = self.find(ticket) else { return };
        if let State::Reading(_) = found.set_state(State::Waiting) {
            self.wake_reads(ticket.connection);
        }
        self.let_wait(ticket, Some(Wait::NoLeader));
    }

    /// Lets a turn look at the first read of a connection, because that may be another one now.
    pub fn wake_reads(&mut self, id: u64) {
        if let Some(connection) = self.table.get_mut(&id) {
            self.read_lists.wake(id, connection);
        }
    }

    /// Replaces a waiting bundle with its writes, which `split` returns.
    pub fn split(
        &mut self,
        ticket: Ticket,
        split: impl FnOnce(PendingRequest) -> Vec<PendingRequest>,
    ) {
        let connection = self.table.get_mut(&ticket.connection).expect("the bundle has a slot");
        let place = connection.place_of(ticket.number).expect("the bundle has a slot");
        let bundle = connection.remove(&mut self.loads, place, Exit::Proceeds);
        connection.window.discharge(&mut self.totals, ticket, bundle.sizes);

        let mut tickets = Vec::new();
        for write in split(bundle.pending) {
            tickets.push(write.ticket);
            let sizes = connection.window.charge_part(&mut self.totals, &write);
            connection.push(&mut self.loads, Slot { sizes, ..Slot::new(write) }, false);
        }
        for ticket in tickets {
            self.let_wait(ticket, None);
        }
    }

    /// Ends a request with a reply, and frees its slot. Returns false if it has ended before.
    #[inline]
    pub fn end(&mut self, ticket: Ticket, reply: &Reply) -> bool {
        let id = ticket.connection;
        let Some(connection) = self.table.get_mut(&id) else { return false };
        let Some(place) = connection.place_of(ticket.number) else { return false };
        let Slot { sizes, state, .. } = connection.remove(&mut self.loads, place, Exit::Ended);

        if Fence::is_caused_by(reply) {
            // The next request may have been late for long, behind one that had no deadline.
            self.timers.look_by(id, connection, self.now);
        } else if place == 0 {
            // A later request that is answered at once, such as INFO, must not prolong an earlier one's wait.
            connection.progress_at = self.now;
        }
        match state {
            State::Reading(_) => self.read_lists.wake(id, connection),
            State::Executed(Executor::Subscribers) if connection.waiting_count() > 0 => {
                self.has_freed_waiting = true;
            }
            _ => {}
        }

        let reply_bytes = reply.size_bytes();
        self.totals.share.note_reply(self.now, ticket, reply);
        connection.window.discharge(&mut self.totals, ticket, sizes);
        connection.window.note_made(&mut self.totals, sizes, reply_bytes);
        if !self.claims.is_empty() {
            self.claims.end(ticket);
        }
        // A parked request is always the oldest.
        if place == 0 && connection.parked.take().is_some() {
            self.totals.share.waitlist.leave(id);
            self.changed.insert(id);
        }

        if !connection.is_busy() {
            if connection.window.has_many_writes() {
                self.idle_writers.insert(id);
            }
            if connection.is_closed || connection.window.announced.is_some() {
                self.changed.insert(id);
            }
        } else if ticket.source().is_own_client() {
            // Nothing depends on the size of the last reply of a pipeline.
            let is_paused = connection.is_paused();
            connection.window.measure(sizes, reply_bytes, is_paused);
            if is_paused || connection.window.is_overrun() {
                self.changed.insert(id);
            }
            if is_paused && connection.window.can_go_on() && connection.parked.is_none() {
                self.due.insert(id);
            }
        }
        true
    }

    /// Ends the attempt of a blocking command that goes on. The command keeps its slot, but no charge.
    pub fn end_attempt(&mut self, ticket: Ticket) {
        let id = ticket.connection;
        let Some(connection) = self.table.get_mut(&id) else { return };
        let Some(place) = connection.place_of(ticket.number) else { return };

        debug_assert!(place <= connection.begun_count(), "requests begin in order");
        if place == connection.begun_count() {
            connection.release_first(&mut self.loads);
            if connection.parked.take().is_some() {
                self.totals.share.waitlist.leave(id);
            }
            self.changed.insert(id);
        }
        let exit = connection.set_state(&mut self.loads, place, State::Executed(Executor::Waiters));
        if let State::Reading(_) = exit {
            self.read_lists.wake(id, connection);
        }

        let sizes = std::mem::take(&mut connection.slot_mut(place).sizes);
        connection.window.discharge(&mut self.totals, ticket, sizes);
        self.claims.end(ticket);
    }

    /// Notes that a request fails. Returns the waiting writes that must not follow it, with their errors.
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
        let oldest = connection.slots().front().map_or(ticket.number, Slot::number);
        let end = connection.pipeline_start.end_of_fence(ticket.number);
        let fence =
            Fence::behind(reply, ticket.number, end).joined(connection.fence.take(), oldest);

        let others = connection.slots().iter().filter(|slot| slot.number() != ticket.number);
        let error_of = |slot: &Slot| Some((slot.pending.ticket, fence.refusal_of(&slot.pending)?));
        let refused = others.filter(|slot| slot.is_waiting()).filter_map(error_of).collect();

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

    /// Ends a turn. Returns the pauses that the front end has to be told about.
    pub fn end_turn(&mut self, group: &Group) -> Vec<Ticket> {
        let mut pauses = Vec::new();
        while let Some(id) = self.changed.pop_first() {
            let Some(connection) = self.table.get_mut(&id) else { continue };
            if connection.is_closed && !connection.is_busy() {
                self.forget(id);
                continue;
            }

            // Any other sender of requests learns of a failure at the end of this turn.
            if !has_front_end(id, connection) {
                connection.lift_fence(PipelineStart(connection.last_number + 1));
            }
            pauses.extend(self.update_pause(id));
        }

        self.waiting.retain(|id| {
            let Some(connection) = self.table.get_mut(id) else { return false };
            connection.is_listed = connection.waiting_count() > 0;
            connection.is_listed
        });
        if !self.idle_writers.is_empty() {
            self.free_records_of_writes(group);
        }
        pauses
    }

    fn free_records_of_writes(&mut self, group: &Group) {
        self.idle_writers.retain(|id| {
            let Some(connection) = self.table.get_mut(id) else { return false };
            let flight = connection.flight_before(connection.slots().len());
            connection.window.forget_writes_if_idle(group.applied(), flight);
            !connection.is_busy() && connection.window.has_many_writes()
        });
    }

    /// Frees what a connection keeps that has had no request for long.
    pub fn tidy_idle(&mut self, id: u64) {
        match self.table.get_mut(&id) {
            Some(connection) if connection.is_busy() || connection.is_listed => {}
            Some(_) if RequestSource::of(id) == RequestSource::Peer => self.forget(id),
            Some(connection) => connection.free_slots(),
            None => {}
        }
    }

    /// Removes the record of a connection without requests.
    fn forget(&mut self, id: u64) {
        let Some(mut connection) = self.table.remove(&id) else { return };
        self.read_lists.leave(id, &mut connection);
        self.timers.stop(id, &mut connection);
        self.due.remove(&id);
    }

    /// Ends a connection. Its requests that haven't left this node get no reply. Other connections may
    /// have to follow the others, so those stay.
    pub fn close(&mut self, id: u64) {
        let has_left =
            |slot: &Slot| matches!(slot.state(), State::Appended { .. } | State::Forwarded { .. });
        for ticket in self.tickets_of(id, |slot| !has_left(slot)).into_iter().rev() {
            self.end(ticket, &Reply::Done);
        }

        if let Some(connection) = self.table.get_mut(&id) {
            connection.is_closed = true;
            self.changed.insert(id);
        }
    }
}

/// Whether a connection's requests come straight from the front end, and not from another node or from
/// the sharding layer, which has fences of its own.
fn has_front_end(id: u64, connection: &RouterConnection) -> bool {
    let last = Ticket { connection: id, number: connection.last_number };
    last.source() == RequestSource::Client && !last.is_numbered_by_shards()
}
