//! The sending node's end of the tunnels to one other shard.
//!
//! A node sends through one tunnel to each other shard. If that breaks, the next one goes to another
//! node of the shard. Only blocking pops may [linger](super::lingering) in earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use super::dedup_tables::DedupTables;
use super::errors::{ShardResult, interrupted, is_undecided, refused, unknown};
use super::pulse::{Beat, Pulse};
use crate::acl::{AuthContext, Calls};
use crate::raft::Time;
use crate::replica::group::requests::pending::{batch_of, is_retryable};
use crate::replica::group::{Ticket, Tunnel, TunnelEnd};
use crate::request::call::pubsub::changes_of;
use crate::request::released::Reason;
use crate::request::shards::dedup::WriteId;
use crate::request::shards::{Order, Shard};
use crate::request::{Consistency, ErrorKind, Reply, Request, SessionStamp};
use crate::util::format::Format;

/// The state of the present tunnel.
#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    /// There is none.
    #[default]
    Closed,
    /// The receiving node hasn't said yet that it serves.
    Dialling,
    /// It takes requests.
    Ready,
    /// The receiving node has asked the sending node to leave, and the last requests are in flight.
    Leaving,
}

/// What is known about a request if its tunnel breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// It has had no effect.
    Harmless,
    /// The shard can tell whether it was executed.
    Traceable(WriteId),
    /// The seal of this table stops it, but only the session of its client has its reply.
    Sealable(WriteId),
    /// It is a blocking pop, which may have taken an element.
    Pop,
    /// Nothing is known.
    Unknown,
}

impl Loss {
    fn write_id(self) -> Option<WriteId> {
        match self {
            Self::Traceable(write_id) | Self::Sealable(write_id) => Some(write_id),
            Self::Harmless | Self::Pop | Self::Unknown => None,
        }
    }

    /// Whether a reply says that the request's table has ended, and not its client's session.
    fn has_table_ended(self, reply: &Reply) -> bool {
        let Reply::Error(ErrorKind::SessionExpired, _) = reply else { return false };
        matches!(self, Self::Traceable(_)) || reply.reason() == Some(Reason::TableEnded)
    }
}

/// What a link has for the rest of this layer.
#[derive(Debug, Default)]
pub struct Traffic {
    /// The events to send, each after the number of its tunnel.
    pub events: Vec<(u64, Tunnel)>,
    /// The replies that have arrived.
    pub replies: Vec<(Ticket, Reply)>,
    /// The clients that have to be closed, because they may miss messages.
    pub closed: Vec<u64>,
    /// The tunnels that have to linger, each with its blocking pops.
    pub given_up: Vec<(u64, BTreeSet<Ticket>)>,
}

/// The link to another shard.
#[derive(Debug, Default)]
pub struct Link {
    /// The number of the present tunnel.
    tunnel: u64,
    phase: Phase,
    pulse: Pulse,
    /// The highest format that the receiving node's version reads.
    pub receiver_reads: Format,
    has_tls: bool,
    /// The number of tunnels so far, which selects the next node.
    attempts: usize,
    /// The end of the pause after all nodes were tried.
    dial_at: Option<Time>,
    /// The requests without a reply.
    requests: BTreeMap<Ticket, Loss>,
    /// The client and task connections that the receiving node knows, each with whether it has
    /// subscribed there.
    connections: BTreeMap<u64, bool>,
    pub dedup_tables: DedupTables,
}

impl Link {
    /// Whether the present tunnel has this number.
    pub fn has_tunnel(&self, tunnel: u64) -> bool {
        self.tunnel == tunnel && self.is_open()
    }

    pub fn is_open(&self) -> bool {
        self.phase != Phase::Closed
    }

    /// Whether the present tunnel serves, and is encrypted.
    pub fn has_tls(&self) -> bool {
        self.phase == Phase::Ready && self.has_tls
    }

    /// Whether a request can be sent now. A batch must not overtake lost writes, which may have to be
    /// sent again.
    pub fn takes(&self, request: &Request) -> bool {
        let tables = &self.dedup_tables;
        let is_held = batch_of(request).is_some_and(|batch| {
            tables.has_lost_writes() || tables.indeterminate.holds_back(batch)
        });
        self.phase == Phase::Ready && !is_held
    }

    /// Whether a connection has ever subscribed through the present tunnel.
    pub fn has_subscriber(&self, connection_id: u64) -> bool {
        self.connections.get(&connection_id) == Some(&true)
    }

    /// Whether a request is in flight in the present tunnel.
    pub fn has_request(&self, ticket: Ticket) -> bool {
        self.requests.contains_key(&ticket)
    }

    /// The requests in flight in the present tunnel, each with its write id if it has one.
    pub fn requests(&self) -> impl Iterator<Item = (Ticket, Option<WriteId>)> {
        self.requests.iter().map(|(&ticket, loss)| (ticket, loss.write_id()))
    }

    /// Whether [`Self::dial`] may be called.
    pub fn may_dial(&self) -> bool {
        self.phase == Phase::Closed && self.dial_at.is_none()
    }

    /// Opens a tunnel with a new serial number to the next node. After the last node, it pauses.
    pub fn dial(
        &mut self,
        shard: &Shard,
        serial: u64,
        pulse: Pulse,
        pause: Duration,
        out: &mut Traffic,
    ) {
        let Some(place) = self.attempts.checked_rem(shard.nodes.len()) else { return };
        self.attempts += 1;
        if place + 1 == shard.nodes.len() {
            self.dial_at = Some(pulse.heard_at + pause);
        }

        self.tunnel = TunnelEnd::Guest.number(serial);
        self.phase = Phase::Dialling;
        self.pulse = pulse;
        self.receiver_reads = Format::FLOOR;
        self.emit(Tunnel::Open(shard.id, shard.nodes[place].peer_address.clone()), out);
    }

    /// Sends an event through the present tunnel.
    pub fn emit(&self, event: Tunnel, out: &mut Traffic) {
        out.events.push((self.tunnel, event));
    }

    /// Sends a request that the link [takes](Self::takes). Records what will be known about its
    /// outcome if the tunnel breaks. If the request can't be sent, its error goes to `out` instead.
    pub fn send(
        &mut self,
        ticket: Ticket,
        mut request: Request,
        mut auth: AuthContext,
        out: &mut Traffic,
    ) {
        // A receiving node that can't decode the request would close the tunnel, with the requests
        // of all other clients.
        if request.format() > self.receiver_reads {
            let needed = request.format();
            let reason = format!("this needs {needed} in all shards: run `cachecli upgrade`");
            return out.replies.push((ticket, refused(reason)));
        }

        let mut loss = match auth.blocking_call(&request) {
            _ if is_harmless(&request) => Loss::Harmless,
            Some(_) => Loss::Pop,
            None => Loss::Unknown,
        };
        let needs_table = Self::needs_table(&request, &auth);
        if let Request::Run { consistency, session, .. } = &mut request {
            // A stale read could miss the client's earlier writes, which may have gone through
            // another receiving node.
            *consistency = Consistency::Linearizable;
            if needs_table {
                match self.enter_in_table(session, &mut auth) {
                    Ok(entered) => loss = entered,
                    Err(error) => return out.replies.push((ticket, error)),
                }
            }
        }

        let has_subscribed = self.connections.entry(ticket.connection).or_default();
        *has_subscribed |= changes_of(&request).is_some();
        self.requests.insert(ticket, loss);
        self.emit(Tunnel::Request(ticket, request, auth), out);
    }

    /// Whether a request is a write of a client that a table can cover. A blocking pop makes several
    /// attempts, so one id wouldn't do.
    pub fn needs_table(request: &Request, auth: &AuthContext) -> bool {
        let Request::Run { batch, .. } = request else { return false };
        !batch.only_reads()
            && auth.blocking_call(request).is_none()
            && auth.calls != Calls::Exempt
            && changes_of(request).is_none()
    }

    /// Lets a write name the open table: as its session, or else in its auth context.
    fn enter_in_table(
        &mut self,
        session: &mut Option<SessionStamp>,
        auth: &mut AuthContext,
    ) -> ShardResult<Loss> {
        let Some((write_id, stamp)) = self.dedup_tables.issue() else {
            return Err(self.dedup_tables.refusal.clone().unwrap_or_else(interrupted));
        };
        if session.is_some() {
            auth.dedup_table = NonZeroU64::new(write_id.table);
            return Ok(Loss::Sealable(write_id));
        }
        *session = Some(stamp);
        Ok(Loss::Traceable(write_id))
    }

    /// Ends a connection, and forgets its requests.
    pub fn end(&mut self, connection_id: u64, out: &mut Traffic) {
        if self.connections.remove(&connection_id).is_none() {
            return;
        }

        let ticket = |number| Ticket { connection: connection_id, number };
        for (_, loss) in self.requests.extract_if(ticket(0)..=ticket(u64::MAX), |_, _| true) {
            if let Some(write_id) = loss.write_id() {
                self.dedup_tables.forget(write_id);
            }
        }
        self.emit(Tunnel::End(connection_id), out);
    }

    /// Notes that an event has come from the receiving node.
    pub fn note_life(&mut self, now: Time, event: &Tunnel) {
        // No new tunnel opens while this one leaves, so it must end soon. It waits only for
        // writes, whose outcome could be lost, and only while the receiving node repeats `Leaving`.
        // A receiving node does that as long as it reaches a leader.
        let has_writes = || self.requests.values().any(|&loss| loss != Loss::Harmless);
        if self.phase != Phase::Leaving || (*event == Tunnel::Leaving && has_writes()) {
            self.pulse.heard_at = now;
        }
    }

    /// Notes that the tunnel's connection is established, and whether it has certificates.
    pub fn on_connected(&mut self, has_tls: bool) {
        self.has_tls = has_tls;
    }

    /// Notes that the receiving node serves. Returns whether that is news.
    pub fn on_alive(&mut self) -> bool {
        let is_first = self.phase == Phase::Dialling;
        if is_first {
            self.phase = Phase::Ready;
        }
        is_first
    }

    /// Stops sending, as the receiving node has asked, and tells it that nothing follows.
    pub fn on_leaving(&mut self, out: &mut Traffic) {
        if self.phase != Phase::Leaving {
            self.phase = Phase::Leaving;
            self.emit(Tunnel::Leaving, out);
        }
    }

    /// Passes on a reply, unless its connection has ended.
    pub fn on_reply(&mut self, ticket: Ticket, mut reply: Reply, out: &mut Traffic) {
        let Some(loss) = self.requests.remove(&ticket) else { return };
        if let Some(write_id) = loss.write_id() {
            self.dedup_tables.forget(write_id);
            // The client knows nothing of the deduplication table.
            if loss.has_table_ended(&reply) {
                self.dedup_tables.abandon(write_id.table);
                reply = interrupted();
            }
            if is_undecided(&reply) {
                self.dedup_tables.indeterminate.add_table(write_id.table);
            }
        }

        out.replies.push((ticket, reply));
    }

    /// Ends the requests of a tunnel that has closed. Those with a write id wait until `deadline`.
    pub fn on_closed(&mut self, deadline: Time, out: &mut Traffic) {
        self.phase = Phase::Closed;
        self.has_tls = false;

        for (ticket, loss) in std::mem::take(&mut self.requests) {
            match loss {
                Loss::Harmless => out.replies.push((ticket, interrupted())),
                Loss::Traceable(write_id) => self.dedup_tables.lose(ticket, write_id, deadline),
                Loss::Sealable(write_id) => {
                    self.dedup_tables.forget(write_id);
                    self.dedup_tables.indeterminate.add_table(write_id.table);
                    out.replies.push((ticket, unknown()));
                }
                Loss::Pop | Loss::Unknown => out.replies.push((ticket, unknown())),
            }
        }
        self.dedup_tables.indeterminate.on_tunnel_closed();

        for (connection_id, has_subscribed) in std::mem::take(&mut self.connections) {
            if has_subscribed {
                out.closed.push(connection_id);
            }
        }
    }

    /// Does what is due. Returns whether a connection that waits for this link may be able to
    /// proceed.
    pub fn run_timers(&mut self, now: Time, timeout: Duration, out: &mut Traffic) -> bool {
        let ended_pause = self.dial_at.take_if(|at| *at <= now);
        let mut has_changed = ended_pause.is_some();
        has_changed |= self.dedup_tables.announce_renewal(now);
        if self.dedup_tables.has_lost_writes() {
            out.replies.extend(self.dedup_tables.expire(now));
            has_changed |= !self.dedup_tables.has_lost_writes();
        }
        if self.phase == Phase::Closed {
            return has_changed;
        }

        let has_left = self.phase == Phase::Leaving && self.requests.is_empty();
        let beat = self.pulse.beat(now, timeout);
        if has_left || beat == Some(Beat::Silence) {
            self.give_up(out);
            self.on_closed(now + timeout, out);
            return true;
        }
        if beat == Some(Beat::Alive) {
            self.emit(Tunnel::Alive, out);
        }
        has_changed
    }

    /// Closes the tunnel, or leaves it to the blocking pops that its leaving node still has in flight.
    fn give_up(&mut self, out: &mut Traffic) {
        let lingers =
            |_: &Ticket, loss: &mut Loss| self.phase == Phase::Leaving && *loss == Loss::Pop;
        let pops = BTreeSet::from_iter(self.requests.extract_if(.., lingers).map(|(pop, _)| pop));
        if pops.is_empty() {
            return self.emit(Tunnel::Closed, out);
        }

        // A blocking command is the only request of its connection.
        let kept = BTreeSet::from_iter(pops.iter().map(|pop| pop.connection));
        for &connection_id in self.connections.keys().filter(|id| !kept.contains(id)) {
            self.emit(Tunnel::End(connection_id), out);
        }
        out.given_up.push((self.tunnel, pops));
    }

    /// The time at which [`Self::run_timers`] has more to do.
    pub fn wake_at(&self) -> Option<Time> {
        let own = if self.is_open() { Some(self.pulse.due_at) } else { self.dial_at };
        own.into_iter().chain(self.dedup_tables.wake_at()).min()
    }
}

/// Whether a request can be sent twice without harm.
fn is_harmless(request: &Request) -> bool {
    match request {
        Request::Shards(order) => {
            !matches!(**order, Order::Change(_) | Order::Copy(..) | Order::ForClientsOfShard(_))
        }
        // A session that no client knows only expires.
        Request::OpenSession => true,
        _ => is_retryable(request),
    }
}
