//! Charges the requests of this node's clients, pauses those that find no room, and releases them.

use super::Connections;
use crate::raft::Time;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::{Group, RequestSource, Ticket};
use crate::replica::router::requests::backpressure::Lack;
use crate::replica::router::requests::connection::RouterConnection;
use crate::replica::router::requests::parking::Restart;
use crate::replica::router::requests::slot::{Slot, State};
use crate::replica::router::requests::timers::gives_up_at;

impl Connections {
    /// Gives a slot to a new request of a client, and charges it. Returns false if it is paused.
    #[inline]
    pub fn admit(&mut self, group: &mut Group, pending: PendingRequest) -> bool {
        let id = pending.ticket.connection;
        let connection = self.table.entry(id).or_default();
        connection.is_closed = false;
        self.timers.look_by(id, connection, pending.deadline);

        let flight = connection.flight_before(connection.slots().len());
        let charge = match connection.is_paused() {
            true => Err(Lack::OwnRequests),
            false => connection.window.charge(&mut self.totals, group, &pending, flight, false),
        };
        let slot = Slot { sizes: charge.unwrap_or_default(), ..Slot::new(pending) };
        let place = connection.push(&mut self.loads, slot, charge.is_err());
        let Err(lack) = charge else { return true };

        connection.list(&mut self.loads, place);
        self.hold_back(id, lack);
        false
    }

    /// Puts the next attempt of a blocking command into its slot, and charges it. Returns false if it is
    /// paused.
    pub fn admit_attempt(&mut self, group: &mut Group, attempt: PendingRequest) -> bool {
        let Ticket { connection: id, number } = attempt.ticket;
        let connection = self.table.get_mut(&id).expect("a waiter has a slot");
        let place = connection.place_of(number).expect("a waiter has a slot");
        self.timers.look_by(id, connection, attempt.deadline);

        connection.slot_mut(place).pending = attempt;
        connection.set_state(&mut self.loads, place, State::Waiting);
        let (slot, flight, window) = connection.for_charge(place);
        match window.charge(&mut self.totals, group, &slot.pending, flight, false) {
            Ok(sizes) => slot.sizes = sizes,
            Err(lack) => {
                // Nothing follows a blocking command.
                connection.pause_last(&mut self.loads);
                self.hold_back(id, lack);
                return false;
            }
        }
        true
    }

    /// Notes that a paused request of a connection can't begin, and parks it if it lacks memory.
    #[cold]
    fn hold_back(&mut self, id: u64, lack: Lack) {
        self.changed.insert(id);
        let connection = self.table.get_mut(&id).expect("the connection has a request");
        let first = &connection.first_paused().expect("the connection is paused").pending;
        let PendingRequest { ticket, arrived_at, deadline, .. } = *first;

        let restart = match lack {
            Lack::OwnRequests => return,
            Lack::Share(bytes) => {
                self.totals.share.wait(id, bytes, arrived_at.max(connection.progress_at));
                Restart::WithShare
            }
            Lack::Reply(bytes) => {
                self.claims.ask(ticket, bytes);
                Restart::WithLeader
            }
        };
        let may_be_gone = connection.has_hung_up || ticket.source() != RequestSource::Client;
        connection.parked = Some(if may_be_gone { Restart::Never } else { restart });
        self.timers.look_by(id, connection, gives_up_at(arrived_at, deadline));
    }

    /// The time from which the timeout of a connection's oldest request counts, unless that has
    /// arrived later.
    #[inline]
    pub fn timeout_start(&self, connection: &RouterConnection) -> Time {
        let restarted_at = match connection.parked {
            Some(Restart::WithShare) => self.totals.share.progress_at,
            Some(Restart::WithLeader) => self.leader_at,
            Some(Restart::Never) | None => Time::ZERO,
        };
        connection.progress_at.max(restarted_at)
    }

    /// Lets the time for which a connection has been parked so far not count for its timeout.
    fn credit_parked_time(&mut self, id: u64) -> Option<&mut RouterConnection> {
        let start = self.timeout_start(self.table.get(&id)?);
        let connection = self.table.get_mut(&id)?;
        connection.progress_at = start;
        Some(connection)
    }

    /// Notes that a client has closed its sending side.
    pub fn note_hang_up(&mut self, id: u64) {
        if let Some(connection) = self.credit_parked_time(id) {
            connection.has_hung_up = true;
            connection.parked = connection.parked.map(|_| Restart::Never);
        }
    }

    /// Takes the memory that the front end has granted for a reply.
    pub fn note_grant(&mut self, ticket: Ticket) {
        if self.claims.note_grant(ticket) {
            self.due.insert(ticket.connection);
        }
    }

    /// Notes that the client has taken the replies before this request. That counts only while the
    /// request is the first paused one.
    pub fn resume(&mut self, ticket: Ticket) {
        let Some(connection) = self.table.get_mut(&ticket.connection) else { return };
        if connection.first_paused().is_none_or(|first| first.number() != ticket.number) {
            return;
        }

        // The time that the client has taken doesn't count. But taking errors restarts no timeout,
        // or each window of a pipeline would wait a whole one for a leader.
        if connection.window.awaits_client() {
            connection.progress_at = self.now;
        }
        connection.window.resume();
        if connection.window.can_go_on() && connection.parked.is_none() {
            self.due.insert(ticket.connection);
        }
    }

    /// Charges the next paused request that can begin, and returns its ticket.
    pub fn release_next(&mut self, group: &mut Group) -> Option<Ticket> {
        loop {
            if self.due.is_empty() {
                self.due.insert(self.totals.share.next()?);
            }
            let &id = self.due.first()?;
            if let Some(ticket) = self.release_first(group, id) {
                return Some(ticket);
            }
            self.due.remove(&id);
            self.changed.insert(id);
        }
    }

    /// Charges the first paused request of a connection, if it can begin.
    fn release_first(&mut self, group: &mut Group, id: u64) -> Option<Ticket> {
        let connection = self.table.get(&id).expect("a forgotten connection isn't due");
        let ticket = connection.first_paused()?.pending.ticket;
        let is_granted = self.claims.is_granted(ticket);
        // A reply of this turn may have filled the client's buffer.
        let awaits_client = connection.parked.is_none() && connection.window.awaits_client();
        if awaits_client || is_granted == Some(false) {
            return None;
        }

        self.credit_parked_time(id);
        let connection = self.table.get_mut(&id)?;
        connection.parked = None;
        let (slot, flight, window) = connection.for_charge(connection.begun_count());
        match window.charge(&mut self.totals, group, &slot.pending, flight, is_granted.is_some()) {
            Ok(sizes) => slot.sizes = sizes,
            Err(lack) => {
                if !matches!(lack, Lack::Share(_)) {
                    self.totals.share.waitlist.leave(id);
                }
                self.hold_back(id, lack);
                return None;
            }
        }

        let deadline = slot.pending.deadline;
        window.note_release();
        connection.release_first(&mut self.loads);
        self.timers.look_by(id, connection, deadline);
        Some(ticket)
    }

    /// Whether the next turn tries to begin the paused requests of a connection.
    pub fn is_due(&self, id: u64) -> bool {
        self.due.contains(&id)
    }

    /// Whether the next turn has requests to begin.
    pub fn is_any_due(&self) -> bool {
        !self.due.is_empty() || self.totals.share.next().is_some() || self.has_freed_waiting
    }

    /// Returns the first paused request of a connection, if the front end doesn't know that yet.
    pub(super) fn update_pause(&mut self, id: u64) -> Option<Ticket> {
        if self.table.get(&id)?.window.is_overrun() {
            self.pause_last_reads(id);
        }

        let connection = self.table.get_mut(&id)?;
        let Some(ticket) = connection.first_paused().map(|first| first.pending.ticket) else {
            connection.window.end_pause();
            self.due.remove(&id);
            return None;
        };

        // A later reply of this turn may have filled the client's buffer. And if nothing is in
        // flight, no reply will come that could make the connection due.
        if connection.parked.is_none() && !connection.window.can_go_on() {
            self.due.remove(&id);
        } else if connection.parked.is_none() && connection.begun_count() == 0 {
            self.due.insert(id);
        }

        let announced = connection.window.announced.replace(ticket.number);
        (announced != Some(ticket.number)).then_some(ticket)
    }

    /// Pauses the reads at the end of an overrun window. A read stays if any other kind of request
    /// follows it, because that later request may take effect at any time.
    fn pause_last_reads(&mut self, id: u64) {
        let Some(connection) = self.table.get_mut(&id) else { return };
        let mut has_paused = false;
        while let Some(place) = connection.begun_count().checked_sub(1)
            && connection.slots()[place].read().is_some()
        {
            let slot = connection.slot_mut(place);
            let ticket = slot.pending.ticket;
            let sizes = std::mem::take(&mut slot.sizes);
            connection.window.discharge(&mut self.totals, ticket, sizes);
            self.claims.end(ticket);
            connection.pause_last(&mut self.loads);
            has_paused = true;
        }

        connection.window.end_overrun(has_paused);
        if has_paused {
            self.read_lists.wake(id, connection);
        }
    }
}
