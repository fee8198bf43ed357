//! Sends requests to any shard, and wakes the streams that wait for something.
//!
//! A node has at most one tunnel to each other shard, and opens it when it first needs it. If that
//! breaks, the outcome of its requests is lost, and the next one goes to another node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::acl::{Calls, Claim};
use crate::group::requests::pending::{OUTCOME_UNKNOWN, is_one_entry, is_retryable};
use crate::group::{Group, Input, SharedPush, Ticket, Tunnel};
use crate::raft::Time;
use crate::request::call::pubsub::changes_of;
use crate::request::shards::{ELSEWHERE, ShardId, Standing};
use crate::request::{Consistency, ErrorKind, Reply, Request};
use crate::types::Unblock;

/// The numbers of this layer's requests and streams begin here, above those of clients.
pub const FIRST_NUMBER: u64 = 1 << 60;

/// The pause before a request that had no effect is sent again.
pub const RETRY_AFTER: Duration = Duration::from_millis(5);

/// The pause after all nodes of a shard were tried.
const REDIAL_AFTER: Duration = Duration::from_millis(100);

/// The error for a request that had no effect, because no node of its shard serves.
pub fn unreachable() -> Reply {
    Reply::Error(ErrorKind::NoLeader, "a shard doesn't serve, not applied: retry later".to_owned())
}

/// The error for a request that may have had an effect.
pub fn unknown() -> Reply {
    Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned())
}

/// Whether a shard has refused a request for its slot.
pub fn is_elsewhere(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::Busy, reason) if reason == ELSEWHERE)
}

/// Whether a request had no effect, and another node of its shard may execute it.
pub fn is_unserved(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::NoLeader | ErrorKind::NotServing, _))
}

/// The signs of life at one end of a tunnel.
#[derive(Debug, Default)]
pub struct Pulse {
    pub heard_at: Time,
    pub due_at: Time,
}

impl Pulse {
    /// Returns the event that is due: a sign of life, or the end after a long silence.
    pub fn beat(&mut self, now: Time, timeout: Duration) -> Option<Tunnel> {
        (now >= self.due_at).then(|| {
            self.due_at = now + timeout / 10;
            if now.since(self.heard_at) > timeout / 2 { Tunnel::Closed } else { Tunnel::Alive }
        })
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Closed,
    Dialling,
    Ready,
    Leaving,
}

/// The way to another shard.
#[derive(Debug, Default)]
struct Link {
    tunnel: u64,
    phase: Phase,
    pulse: Pulse,
    /// The number of tunnels so far, which selects the next node.
    attempts: usize,
    dial_at: Time,
    /// The requests without a reply, each with whether repeating it does no harm.
    requests: BTreeMap<Ticket, bool>,
    /// The streams that the host knows, each with whether it has subscribed there.
    streams: BTreeMap<u64, bool>,
}

/// A function that reads the group for a task.
pub type Look = Box<dyn FnOnce(&Group)>;

/// The state that connections and tasks share.
#[derive(Default)]
pub struct Net {
    pub now: Time,
    pub timeout: Duration,
    /// The id of this node's cluster.
    pub own: ShardId,
    /// The last standing that this node has applied.
    pub standing: Arc<Standing>,
    links: BTreeMap<ShardId, Link>,
    last_number: u64,
    /// The inputs for this node's router, and the events for tunnels.
    pub local: Vec<Input>,
    pub tunnels: Vec<(u64, Tunnel)>,
    /// What has arrived for the streams of this node.
    pub replies: Vec<(Ticket, Reply)>,
    pub pushes: Vec<SharedPush>,
    pub closed: Vec<u64>,
    /// The requests that a shard has paused, each after that shard.
    pub paused: Vec<(ShardId, Ticket)>,
    /// The replies that tasks wait for.
    pub mail: BTreeMap<Ticket, Option<Reply>>,
    /// The streams that wait for a time, for any change, and for a look at the group.
    pub timers: BTreeSet<(Time, u64)>,
    pub watchers: BTreeSet<u64>,
    pub looks: Vec<(u64, Look)>,
    pub woken: BTreeSet<u64>,
    /// The shard of the last write of each client.
    pub written: BTreeMap<u64, ShardId>,
    /// The digests of the scripts that this node has stored in all shards.
    pub scripts: BTreeSet<String>,
}

impl Net {
    /// Returns a number for a request or a stream.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        FIRST_NUMBER + self.last_number
    }

    /// Whether this node's cluster is a shard of its map. A restored one isn't.
    pub fn is_listed(&self) -> bool {
        self.standing.id == self.own && self.standing.is_listed()
    }

    /// The shard that serves a slot, unless the slot is moving.
    pub fn owner(&self, slot: usize) -> Option<ShardId> {
        let map = &self.standing.map;
        let is_settled = map.moving.as_ref().is_none_or(|it| !it.slots.has(slot));
        map.owner(slot).filter(|_| is_settled).map(|shard| shard.id)
    }

    /// Wakes the streams that wait for any change.
    pub fn notify(&mut self) {
        self.woken.append(&mut self.watchers);
    }

    /// Wakes a stream after the next change, or at this time.
    pub fn watch(&mut self, stream: u64, until: Time) {
        self.watchers.insert(stream);
        self.timers.insert((until, stream));
    }

    /// Whether requests can be sent to a shard. If not, this opens a tunnel.
    pub fn reaches(&mut self, shard: ShardId) -> bool {
        if shard == self.own {
            return true;
        }
        let Some(nodes) = self.standing.map.get(shard).map(|it| &it.nodes) else { return false };
        let link = self.links.entry(shard).or_default();
        if link.phase == Phase::Closed && link.dial_at == Time::ZERO && !nodes.is_empty() {
            let address = nodes[link.attempts % nodes.len()].peer_address.clone();
            (self.last_number, link.attempts) = (self.last_number + 1, link.attempts + 1);
            (link.tunnel, link.phase) = (2 * self.last_number, Phase::Dialling);
            link.pulse = Pulse { heard_at: self.now, due_at: self.now + self.timeout / 10 };
            if link.attempts.is_multiple_of(nodes.len()) {
                link.dial_at = self.now + REDIAL_AFTER;
            }
            self.tunnels.push((link.tunnel, Tunnel::Open(shard, address)));
        }
        link.phase == Phase::Ready
    }

    /// Sends a request to a shard that is reached. Its reply will have the returned ticket.
    pub fn send(&mut self, stream: u64, to: ShardId, mut request: Request, claim: Claim) -> Ticket {
        let ticket = Ticket { connection: stream, number: self.next_number() };
        if is_one_entry(&request) && !matches!(claim.calls, Calls::Exempt) {
            self.written.insert(stream, to);
        }
        let Some(link) = self.links.get_mut(&to) else {
            self.local.push(Input::Request { ticket, request, claim });
            return ticket;
        };
        // The client's earlier writes may have gone through another host.
        if let Request::Run { consistency, .. } = &mut request {
            *consistency = Consistency::Linearizable;
        }
        link.requests.insert(ticket, is_retryable(&request));
        *link.streams.entry(stream).or_default() |= changes_of(&request).is_some();
        self.tunnels.push((link.tunnel, Tunnel::Request(ticket, request, claim)));
        ticket
    }

    /// Ends the blocking command of a stream.
    pub fn unblock(&mut self, stream: u64, at: ShardId, how: Unblock) {
        match self.links.get(&at) {
            Some(link) => self.tunnels.push((link.tunnel, Tunnel::Unblock(stream, how))),
            None => self.local.push(Input::Unblock(stream, how)),
        }
    }

    /// Lets a shard go on with a request that it has paused.
    pub fn resume(&mut self, at: ShardId, ticket: Ticket) {
        match self.links.get(&at) {
            // A new tunnel may lead to an older program, which knows no pauses.
            Some(link) if !link.requests.contains_key(&ticket) => {}
            Some(link) => self.tunnels.push((link.tunnel, Tunnel::Resume(ticket))),
            None => self.local.push(Input::Resume(ticket)),
        }
    }

    /// Ends a stream in all shards.
    pub fn end(&mut self, stream: u64) {
        let ticket = |number| Ticket { connection: stream, number };
        let all = ticket(0)..=ticket(u64::MAX);
        for link in self.links.values_mut() {
            if link.streams.remove(&stream).is_some() {
                link.requests.extract_if(all.clone(), |_, _| true).for_each(drop);
                self.tunnels.push((link.tunnel, Tunnel::End(stream)));
            }
        }
        self.mail.extract_if(all, |_, _| true).for_each(drop);
        self.watchers.remove(&stream);
        self.written.remove(&stream);
        self.local.push(Input::ConnectionClosed { connection: stream });
    }

    /// Closes a client as a router has asked, which then answers its task no more.
    pub fn disconnect(&mut self, stream: u64) {
        let awaited = self.mail.keys().filter(|ticket| ticket.connection == stream);
        self.replies.extend(awaited.map(|&ticket| (ticket, unknown())));
        self.closed.push(stream);
    }

    /// Handles an event of a tunnel that this node has opened.
    pub fn on_tunnel(&mut self, tunnel: u64, event: Tunnel) {
        let is_meant = |link: &Link| link.tunnel == tunnel && link.phase != Phase::Closed;
        let Some((&shard, link)) = self.links.iter_mut().find(|(_, link)| is_meant(link)) else {
            return;
        };
        // No new tunnel opens while this one leaves, so it must not linger. It waits only for
        // writes, whose outcome would be lost, and only while the host repeats `Leaving`. A host
        // does that as long as it reaches a leader.
        let has_writes = || link.requests.values().any(|&is_harmless| !is_harmless);
        if link.phase != Phase::Leaving || (event == Tunnel::Leaving && has_writes()) {
            link.pulse.heard_at = self.now;
        }
        match event {
            Tunnel::Alive if link.phase == Phase::Dialling => {
                link.phase = Phase::Ready;
                self.notify();
            }
            Tunnel::Leaving if link.phase != Phase::Leaving => {
                link.phase = Phase::Leaving;
                self.tunnels.push((tunnel, Tunnel::Leaving));
            }
            Tunnel::Reply(ticket, reply) if link.requests.remove(&ticket).is_some() => {
                self.replies.push((ticket, reply));
            }
            Tunnel::Push(push) => self.pushes.push(push),
            Tunnel::Paused(ticket) => self.paused.push((shard, ticket)),
            Tunnel::End(stream) => self.disconnect(stream),
            Tunnel::Closed => {
                link.phase = Phase::Closed;
                let lost =
                    |(it, is_harmless)| (it, if is_harmless { unreachable() } else { unknown() });
                self.replies.extend(std::mem::take(&mut link.requests).into_iter().map(lost));
                let streams = std::mem::take(&mut link.streams).into_iter();
                self.closed.extend(streams.filter_map(|(it, subscribes)| subscribes.then_some(it)));
                self.notify();
            }
            _ => {}
        }
    }

    /// Does what is due at the present time.
    pub fn advance(&mut self) {
        let mut ended = Vec::new();
        for link in self.links.values_mut() {
            if link.dial_at != Time::ZERO && link.dial_at <= self.now {
                link.dial_at = Time::ZERO;
                self.woken.append(&mut self.watchers);
            }
            let event = match link.phase {
                Phase::Closed => None,
                Phase::Leaving if link.requests.is_empty() => Some(Tunnel::Closed),
                _ => link.pulse.beat(self.now, self.timeout),
            };
            ended.extend((event == Some(Tunnel::Closed)).then_some(link.tunnel));
            self.tunnels.extend(event.map(|event| (link.tunnel, event)));
        }
        ended.into_iter().for_each(|tunnel| self.on_tunnel(tunnel, Tunnel::Closed));
        let map = &self.standing.map;
        self.links.retain(|&shard, it| it.phase != Phase::Closed || map.get(shard).is_some());
        let due = self.timers.extract_if(..=(self.now, u64::MAX), |_| true);
        self.woken.extend(due.map(|(_, stream)| stream));
    }

    /// The time at which [`Self::advance`] has more to do.
    pub fn wake_at(&self) -> Option<Time> {
        let links = self.links.values().filter_map(|link| match link.phase {
            Phase::Closed => Some(link.dial_at).filter(|&at| at != Time::ZERO),
            _ => Some(link.pulse.due_at),
        });
        links.chain(self.timers.first().map(|&(at, _)| at)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Command, Key};
    use crate::shards::host::Host;

    /// Sends a request through a tunnel whose host then stops serving, and never replies. Returns
    /// whether the guest still waits after three timeouts.
    fn still_waits(command: Command, has_leader: bool) -> bool {
        let new_net = || Net { timeout: Duration::from_secs(3), ..Net::default() };
        let (mut guest, mut of_host, mut host) = (new_net(), new_net(), Host::default());
        let shard = ShardId::default();
        guest.links.insert(shard, Link { phase: Phase::Ready, ..Link::default() });
        host.serves = true;
        host.on_tunnel(&mut of_host, 0, Tunnel::Open(shard, String::new()));
        guest.send(1, shard, Request::run(command), Claim::default());
        host.serves = false;
        host.has_leader = has_leader;
        for millis in (0..9000).step_by(100) {
            guest.now = Time::from_millis(millis);
            of_host.now = guest.now;
            for (tunnel, event) in std::mem::take(&mut guest.tunnels) {
                host.on_tunnel(&mut of_host, tunnel, event);
            }
            host.advance(&mut of_host);
            for (tunnel, event) in std::mem::take(&mut of_host.tunnels) {
                guest.on_tunnel(tunnel, event);
            }
            guest.advance();
        }
        guest.replies.is_empty()
    }

    #[test]
    fn a_tunnel_that_leaves_waits_only_for_writes_at_a_host_with_a_leader() {
        assert!(still_waits(Command::Delete(Key::new("k")), true));
        assert!(!still_waits(Command::Delete(Key::new("k")), false));
        assert!(!still_waits(Command::Get(Key::new("k")), true));
    }
}
