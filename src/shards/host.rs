//! Serves the tunnels that nodes of other shards have opened. To the router, each of their streams is
//! a connection of this node.

use std::collections::BTreeMap;

use super::net::{Net, Pulse};
use crate::group::{Input, SharedPush, Ticket, Tunnel};
use crate::mutants::{self, Mutant};
use crate::raft::Time;
use crate::request::Reply;
use crate::request::event::MAX_PUSHED_BYTES;
use crate::types::Unblock;

#[derive(Debug, Default)]
struct Guest {
    pulse: Pulse,
    is_leaving: bool,
    /// The connection of each of its streams.
    connections: BTreeMap<u64, u64>,
    /// The request at which each of its streams was last paused.
    pauses: BTreeMap<u64, Ticket>,
}

/// All guests.
#[derive(Debug, Default)]
pub struct Host {
    /// Whether this node can serve guests.
    pub serves: bool,
    /// Whether it reaches a leader, so that the writes of guests that leave will get their replies.
    pub has_leader: bool,
    guests: BTreeMap<u64, Guest>,
    /// The tunnel and the stream of each connection.
    origins: BTreeMap<u64, (u64, u64)>,
    /// The size of the messages for each connection since the last call of [`Self::advance`].
    pushed_bytes: BTreeMap<u64, usize>,
}

impl Host {
    pub fn is_empty(&self) -> bool {
        self.guests.is_empty()
    }

    /// Handles an event of a tunnel that this node has accepted.
    pub fn on_tunnel(&mut self, net: &mut Net, tunnel: u64, event: Tunnel) {
        if let Tunnel::Open(..) = event {
            match self.serves {
                true => _ = self.guests.insert(tunnel, Guest::default()),
                false => net.tunnels.push((tunnel, Tunnel::Closed)),
            }
        }
        let Some(guest) = self.guests.get_mut(&tunnel) else { return };
        guest.pulse.heard_at = net.now;
        let mut close = |connection| {
            self.origins.remove(&connection);
            Input::ConnectionClosed { connection }
        };
        match event {
            Tunnel::Request(Ticket { connection: stream, number }, request, claim) => {
                let connection = *guest.connections.entry(stream).or_insert(net.next_number());
                self.origins.insert(connection, (tunnel, stream));
                let ticket = Ticket { connection, number };
                net.local.push(Input::Request { ticket, request, claim });
                net.local
                    .extend(guest.is_leaving.then(|| Input::Unblock(connection, Unblock::Close)));
            }
            Tunnel::Unblock(stream, how) => {
                net.local.extend(guest.connections.get(&stream).map(|&it| Input::Unblock(it, how)));
            }
            Tunnel::Resume(ticket) => {
                if let Some(&connection) = guest.connections.get(&ticket.connection) {
                    net.local.push(Input::Resume(Ticket { connection, ..ticket }));
                }
            }
            Tunnel::Leaving if !guest.is_leaving => {
                guest.is_leaving = true;
                net.tunnels.push((tunnel, Tunnel::Leaving));
                let all = guest.connections.values();
                net.local.extend(all.map(|&it| Input::Unblock(it, Unblock::Close)));
                let pauses = std::mem::take(&mut guest.pauses);
                net.local.extend(pauses.into_values().map(Input::Resume));
            }
            Tunnel::End(stream) => {
                guest.pauses.remove(&stream);
                net.local.extend(guest.connections.remove(&stream).map(close));
            }
            Tunnel::Closed => {
                net.local.extend(guest.connections.values().map(|&it| close(it)));
                self.guests.remove(&tunnel);
            }
            _ => {}
        }
    }

    /// Sends signs of life, and sends the guests away if this node can't serve them.
    pub fn advance(&mut self, net: &mut Net) {
        self.pushed_bytes.clear();
        let mut events = Vec::new();
        for (&tunnel, guest) in &mut self.guests {
            let beat = guest.pulse.beat(net.now, net.timeout);
            if beat == Some(Tunnel::Closed) {
                events.push((tunnel, Tunnel::Closed));
            } else if !self.serves && !guest.is_leaving {
                events.push((tunnel, Tunnel::Leaving));
            }
            let asks_to_wait = beat == Some(Tunnel::Alive) && guest.is_leaving && self.has_leader;
            let beat = if asks_to_wait { Some(Tunnel::Leaving) } else { beat };
            net.tunnels.extend(beat.map(|event| (tunnel, event)));
        }
        events.into_iter().for_each(|(tunnel, event)| self.on_tunnel(net, tunnel, event));
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.guests.values().map(|guest| guest.pulse.due_at).min()
    }

    /// Sends a reply to its guest, or returns it if it isn't for one.
    pub fn reply(&self, net: &mut Net, ticket: Ticket, reply: Reply) -> Option<Reply> {
        let Some(&(tunnel, connection)) = self.origins.get(&ticket.connection) else {
            return Some(reply);
        };
        net.tunnels.push((tunnel, Tunnel::Reply(Ticket { connection, ..ticket }, reply)));
        None
    }

    /// Tells a guest that a request is paused. Returns false if the request isn't of a guest.
    ///
    /// A guest that leaves opens no other tunnel before its writes have ended. So its requests go on
    /// at once, or one slow client would cut all others of that node off from this shard.
    pub fn pause(&mut self, net: &mut Net, ticket: Ticket) -> bool {
        let Some(&(tunnel, stream)) = self.origins.get(&ticket.connection) else { return false };
        match self.guests.get_mut(&tunnel).filter(|guest| !guest.is_leaving) {
            Some(guest) => {
                guest.pauses.insert(stream, ticket);
                net.tunnels.push((tunnel, Tunnel::Paused(Ticket { connection: stream, ..ticket })));
            }
            None => net.local.push(Input::Resume(ticket)),
        }
        true
    }

    /// Sends messages once to each guest that has a receiver. A tunnel carries copies, so a receiver
    /// that gets more at once than its node would keep for it is closed here already.
    pub fn push(&mut self, net: &mut Net, push: &SharedPush) {
        let mut streams = BTreeMap::<_, Vec<_>>::new();
        for connection in push.to.iter() {
            let Some(&(tunnel, stream)) = self.origins.get(connection) else { continue };
            let bytes = self.pushed_bytes.entry(*connection).or_default();
            if mutants::on(Mutant::TunnelMessagesUnlimited) {
                *bytes = 0;
            }
            let was_open = *bytes <= MAX_PUSHED_BYTES;
            *bytes += push.resp3.len() + push.tail.len();
            if *bytes <= MAX_PUSHED_BYTES {
                streams.entry(tunnel).or_default().push(stream);
            } else if was_open {
                net.tunnels.push((tunnel, Tunnel::End(stream)));
            }
        }
        for (tunnel, to) in streams {
            net.tunnels.push((tunnel, Tunnel::Push(SharedPush { to: to.into(), ..push.clone() })));
        }
    }

    /// Tells a guest that the router has closed one of its streams.
    pub fn close(&self, net: &mut Net, connection: u64) {
        let origin = self.origins.get(&connection);
        net.tunnels.extend(origin.map(|&(tunnel, stream)| (tunnel, Tunnel::End(stream))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Claim;
    use crate::request::Request;

    #[test]
    fn the_requests_of_a_guest_that_leaves_wait_for_no_client() {
        let (mut host, mut net) = (Host { serves: true, ..Host::default() }, Net::default());
        let ticket = Ticket { connection: 7, number: 0 };
        host.on_tunnel(&mut net, 1, Tunnel::Open(0, String::new()));
        host.on_tunnel(&mut net, 1, Tunnel::Request(ticket, Request::Ping, Claim::default()));
        let Some(Input::Request { ticket, .. }) = net.local.pop() else { panic!("no request") };
        let resumes =
            |net: &Net| net.local.iter().filter(|it| matches!(it, Input::Resume(_))).count();
        host.pause(&mut net, ticket);
        assert_eq!(resumes(&net), 0);
        host.on_tunnel(&mut net, 1, Tunnel::Leaving);
        assert_eq!(resumes(&net), 1);
        host.pause(&mut net, Ticket { number: 5, ..ticket });
        assert_eq!(resumes(&net), 2);
    }

    #[test]
    fn a_subscriber_with_too_many_messages_ends_before_they_fill_its_tunnel() {
        let (mut host, mut net) = (Host { serves: true, ..Host::default() }, Net::default());
        let ticket = Ticket { connection: 7, number: 0 };
        host.on_tunnel(&mut net, 1, Tunnel::Open(0, String::new()));
        host.on_tunnel(&mut net, 1, Tunnel::Request(ticket, Request::Ping, Claim::default()));
        let to = host.origins.keys().copied().collect();
        let push = SharedPush { to, tail: vec![0; 10 << 20].into(), ..SharedPush::default() };
        (0..100).for_each(|_| host.push(&mut net, &push));
        assert_eq!(net.tunnels.len(), 4);
        assert!(net.tunnels[3] == (1, Tunnel::End(7)));
    }
}
