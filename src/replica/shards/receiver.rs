//! Serves the tunnels that nodes of other shards have opened. To the router, each connection that a
//! tunnel carries looks like a connection of this node.

use std::collections::BTreeMap;

use super::net::Net;
use super::pulse::{Beat, Pulse};
use crate::raft::Time;
use crate::replica::group::{Input, SharedPush, Ticket, Tunnel};
use crate::request::Reply;
use crate::request::event::MAX_PUSHED_BYTES;
use crate::types::Unblock;
use crate::util::format::Format;

/// A node of another shard that has a tunnel to this one.
#[derive(Debug, Default)]
struct SendingNode {
    pulse: Pulse,
    is_leaving: bool,
    /// The local connection for each of its remote connections.
    connections: BTreeMap<u64, u64>,
    /// The request at which each of its remote connections was last paused.
    pauses: BTreeMap<u64, Ticket>,
}

/// The sending node's remote connection that a local connection represents.
#[derive(Debug, Clone, Copy)]
struct RemoteOrigin {
    tunnel: u64,
    remote_id: u64,
}

/// All sending nodes.
#[derive(Debug, Default)]
pub struct ReceivingNode {
    /// Whether this node can serve sending nodes.
    pub serves: bool,
    /// The highest format that its version reads.
    pub readable_format: Format,
    /// The sending nodes, by the numbers of their tunnels.
    senders: BTreeMap<u64, SendingNode>,
    /// The origin of each connection.
    origins: BTreeMap<u64, RemoteOrigin>,
    /// The size of the messages for each connection since the last call of [`Self::check_tunnels`].
    pushed_bytes: BTreeMap<u64, usize>,
}

impl ReceivingNode {
    pub fn is_empty(&self) -> bool {
        self.senders.is_empty()
    }

    /// Handles an event of a tunnel that this node has accepted.
    pub fn on_tunnel(&mut self, net: &mut Net, tunnel: u64, event: Tunnel) {
        if let Tunnel::Open(..) = event {
            if !self.serves {
                return net.traffic.events.push((tunnel, Tunnel::Closed));
            }
            self.senders.insert(tunnel, SendingNode::default());
        }

        let Some(sender) = self.senders.get_mut(&tunnel) else { return };

        // After a stall of this node, the sending node has given the tunnel up. A blocking pop that
        // has waited in the socket would take an element for a client that is gone.
        if !matches!(event, Tunnel::Open(..)) && sender.pulse.is_silent(net.now, net.timeout) {
            net.traffic.events.push((tunnel, Tunnel::Closed));
            return self.remove(net, tunnel);
        }
        sender.pulse.heard_at = net.now;

        match event {
            Tunnel::Reads(_) => {
                net.traffic.events.push((tunnel, Tunnel::Reads(self.readable_format)));
            }
            Tunnel::Request(Ticket { connection: remote_id, number }, request, auth) => {
                let new_id = net.next_number();
                let connection = *sender.connections.entry(remote_id).or_insert(new_id);
                self.origins.insert(connection, RemoteOrigin { tunnel, remote_id });
                let ticket = Ticket { connection, number };
                net.local.push(Input::Request { ticket, request, auth });
                // The sending node sent this before it learned that it has to leave. The request is
                // still submitted, but must not block.
                if sender.is_leaving {
                    net.local.push(Input::Unblock(connection, Unblock::Close));
                }
            }
            Tunnel::Unblock(remote_id, how) => {
                if let Some(&connection) = sender.connections.get(&remote_id) {
                    net.local.push(Input::Unblock(connection, how));
                }
            }
            Tunnel::Resume(ticket) => {
                if let Some(&connection) = sender.connections.get(&ticket.connection) {
                    net.local.push(Input::Resume(Ticket { connection, ..ticket }));
                }
            }
            Tunnel::End(remote_id) => {
                sender.pauses.remove(&remote_id);
                if let Some(connection) = sender.connections.remove(&remote_id) {
                    self.end_connection(net, connection);
                }
            }
            Tunnel::Leaving => self.send_away(net, tunnel),
            Tunnel::Closed => self.remove(net, tunnel),
            _ => {}
        }
    }

    /// Asks a sending node to leave, and lets none of its requests wait any longer.
    fn send_away(&mut self, net: &mut Net, tunnel: u64) {
        let Some(sender) = self.senders.get_mut(&tunnel) else { return };
        if sender.is_leaving {
            return;
        }
        sender.is_leaving = true;
        net.traffic.events.push((tunnel, Tunnel::Leaving));

        for &connection in sender.connections.values() {
            net.local.push(Input::Unblock(connection, Unblock::Close));
        }
        for ticket in std::mem::take(&mut sender.pauses).into_values() {
            net.local.push(Input::Resume(ticket));
        }
    }

    fn remove(&mut self, net: &mut Net, tunnel: u64) {
        let Some(sender) = self.senders.remove(&tunnel) else { return };
        for connection in sender.connections.into_values() {
            self.end_connection(net, connection);
        }
    }

    fn end_connection(&mut self, net: &mut Net, connection: u64) {
        self.origins.remove(&connection);
        net.local.push(Input::ConnectionClosed { connection });
    }

    /// Sends heartbeats, and asks the sending nodes to leave if this node can't serve them.
    pub fn check_tunnels(&mut self, net: &mut Net) {
        self.pushed_bytes.clear();
        let mut silent = Vec::new();
        for (&tunnel, sender) in &mut self.senders {
            let event = match sender.pulse.beat(net.now, net.timeout) {
                None => continue,
                Some(Beat::Silence) => {
                    silent.push(tunnel);
                    Tunnel::Closed
                }
                // This asks the sending node to wait for its last writes, which a leader can still
                // answer.
                Some(Beat::Alive) if sender.is_leaving && net.own.has_leader => Tunnel::Leaving,
                Some(Beat::Alive) => Tunnel::Alive,
            };
            net.traffic.events.push((tunnel, event));
        }

        for tunnel in silent {
            self.remove(net, tunnel);
        }
        if !self.serves {
            for tunnel in Vec::from_iter(self.senders.keys().copied()) {
                self.send_away(net, tunnel);
            }
        }
    }

    pub fn wake_at(&self) -> Option<Time> {
        self.senders.values().map(|sender| sender.pulse.due_at).min()
    }

    /// Sends a reply to the node that sent its request, or returns it if the request didn't come
    /// through a tunnel.
    pub fn reply(&self, net: &mut Net, ticket: Ticket, reply: Reply) -> Option<Reply> {
        let Some(&RemoteOrigin { tunnel, remote_id }) = self.origins.get(&ticket.connection) else {
            return Some(reply);
        };
        let ticket = Ticket { connection: remote_id, ..ticket };
        net.traffic.events.push((tunnel, Tunnel::Reply(ticket, reply)));
        None
    }

    /// Tells a sending node that a request is paused. Returns false if the request didn't come
    /// through a tunnel.
    ///
    /// A sending node that leaves opens no other tunnel before its writes have ended. So its
    /// requests proceed at once, or one slow client would cut all others of that node off from this
    /// shard.
    pub fn pause(&mut self, net: &mut Net, ticket: Ticket) -> bool {
        let Some(&RemoteOrigin { tunnel, remote_id }) = self.origins.get(&ticket.connection) else {
            return false;
        };
        match self.senders.get_mut(&tunnel) {
            Some(sender) if !sender.is_leaving => {
                sender.pauses.insert(remote_id, ticket);
                let ticket = Ticket { connection: remote_id, ..ticket };
                net.traffic.events.push((tunnel, Tunnel::Paused(ticket)));
            }
            _ => net.local.push(Input::Resume(ticket)),
        }
        true
    }

    /// Sends messages once to each sending node that has a subscriber. A tunnel carries copies, so
    /// a subscriber that gets more at once than its node would keep for it is closed here already.
    pub fn push(&mut self, net: &mut Net, push: &SharedPush) {
        let mut receivers = BTreeMap::<u64, Vec<u64>>::new();
        for connection in push.to.iter() {
            let Some(&RemoteOrigin { tunnel, remote_id }) = self.origins.get(connection) else {
                continue;
            };

            let bytes = self.pushed_bytes.entry(*connection).or_default();
            let was_open = *bytes <= MAX_PUSHED_BYTES;
            *bytes += push.resp3.len() + push.tail.len();
            if *bytes <= MAX_PUSHED_BYTES {
                receivers.entry(tunnel).or_default().push(remote_id);
            } else if was_open {
                net.traffic.events.push((tunnel, Tunnel::End(remote_id)));
            }
        }

        for (tunnel, remote_ids) in receivers {
            let push = SharedPush { to: remote_ids.into(), ..push.clone() };
            net.traffic.events.push((tunnel, Tunnel::Push(push)));
        }
    }

    /// Tells a sending node that the router has closed one of its connections.
    pub fn close(&self, net: &mut Net, connection: u64) {
        if let Some(&RemoteOrigin { tunnel, remote_id }) = self.origins.get(&connection) {
            net.traffic.events.push((tunnel, Tunnel::End(remote_id)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::acl::{AuthContext, Calls};
    use crate::protocol::resp::find_declaration;
    use crate::request::shards::{Node, Shard, ShardState};
    use crate::request::{Call, Command, ErrorKind, Key, Request};

    /// Returns a receiving node with one sending node, and the ticket of that node's only request.
    fn with_sender() -> (ReceivingNode, Net, Ticket) {
        let mut receiver = ReceivingNode {
            serves: true,
            readable_format: Format::NEWEST,
            ..ReceivingNode::default()
        };
        let mut net = Net::default();
        let ticket = Ticket { connection: 7, number: 0 };
        receiver.on_tunnel(&mut net, 1, Tunnel::Open(0, String::new()));
        receiver.on_tunnel(
            &mut net,
            1,
            Tunnel::Request(ticket, Request::Ping, AuthContext::default()),
        );
        let Some(Input::Request { ticket, .. }) = net.local.pop() else { panic!("no request") };
        (receiver, net, ticket)
    }

    fn resumes(net: &Net) -> usize {
        net.local.iter().filter(|input| matches!(input, Input::Resume(_))).count()
    }

    #[test]
    fn the_requests_of_a_sending_node_that_leaves_wait_for_no_client() {
        let (mut receiver, mut net, ticket) = with_sender();
        receiver.pause(&mut net, ticket);
        assert_eq!(resumes(&net), 0);
        receiver.on_tunnel(&mut net, 1, Tunnel::Leaving);
        assert_eq!(resumes(&net), 1);
        receiver.pause(&mut net, Ticket { number: 5, ..ticket });
        assert_eq!(resumes(&net), 2);
    }

    #[test]
    fn a_request_that_has_waited_out_a_stall_of_the_receiving_node_is_not_executed() {
        for (stall_ms, is_executed) in [(1400, true), (1600, false)] {
            let (mut receiver, mut net, _) = with_sender();
            net.timeout = Duration::from_secs(3);
            net.now = Time::from_millis(stall_ms);
            let ticket = Ticket { connection: 8, number: 0 };
            let request = Tunnel::Request(ticket, Request::Ping, AuthContext::default());
            receiver.on_tunnel(&mut net, 1, request);

            let has_request = net.local.iter().any(|input| matches!(input, Input::Request { .. }));
            assert_eq!(has_request, is_executed);
            assert_eq!(net.traffic.events.contains(&(1, Tunnel::Closed)), !is_executed);
        }
    }

    #[test]
    fn a_subscriber_with_too_many_messages_ends_before_they_fill_its_tunnel() {
        let (mut receiver, mut net, ticket) = with_sender();
        let to = [ticket.connection].into();
        let push = SharedPush { to, tail: vec![0; 10 << 20].into(), ..SharedPush::default() };
        for _ in 0..100 {
            receiver.push(&mut net, &push);
        }
        assert_eq!(net.traffic.events.len(), 4);
        assert!(net.traffic.events[3] == (1, Tunnel::End(7)));
    }

    const SHARD: u128 = 1;

    /// Both ends of a tunnel.
    struct Ends {
        sender: Net,
        receiver: ReceivingNode,
        of_receiver: Net,
    }

    impl Ends {
        /// Sends a request, after which the receiving node stops serving. It doesn't reply.
        fn with_request(command: Command, has_leader: bool) -> Self {
            let mut shard_state = ShardState::default();
            let nodes = vec![Node::default()];
            shard_state.map.shards.push(Shard { id: SHARD, nodes, ..Shard::default() });
            let receiver = ReceivingNode { serves: true, ..ReceivingNode::default() };
            let mut ends = Self { sender: Net::default(), receiver, of_receiver: Net::default() };
            ends.sender.own.shard_state = shard_state.into();
            ends.sender.timeout = Duration::from_secs(3);
            ends.of_receiver.timeout = ends.sender.timeout;
            ends.of_receiver.own.has_leader = has_leader;

            let request = Request::run(command);
            while !ends.sender.can_send(SHARD, &Request::Ping) {
                ends.run_ms(100);
            }
            // A node's own write needs no deduplication table.
            let calls = request
                .blocking_call()
                .map_or(Calls::Exempt, |_| Calls::One(find_declaration(b"brpop").unwrap()));
            ends.sender.link_mut(SHARD).unwrap().receiver_reads = Format::NEWEST;
            ends.sender.send(1, SHARD, request, AuthContext { calls, ..AuthContext::default() });
            ends.receiver.serves = false;
            ends
        }

        fn run_ms(&mut self, millis: u64) {
            let Self { sender, receiver, of_receiver } = self;
            for _ in 0..millis / 100 {
                sender.now = sender.now + Duration::from_millis(100);
                of_receiver.now = sender.now;
                for (tunnel, event) in std::mem::take(&mut sender.traffic.events) {
                    receiver.on_tunnel(of_receiver, tunnel, event);
                }
                receiver.check_tunnels(of_receiver);
                for (tunnel, event) in std::mem::take(&mut of_receiver.traffic.events) {
                    sender.on_tunnel(tunnel, event);
                }
                sender.run_timers();
            }
        }
    }

    #[test]
    fn a_tunnel_that_leaves_waits_only_for_writes_at_a_receiving_node_with_a_leader() {
        let still_waits = |command, has_leader| {
            let mut ends = Ends::with_request(command, has_leader);
            ends.run_ms(9000);
            ends.sender.traffic.replies.is_empty()
        };
        assert!(still_waits(Command::Delete(Key::new("k")), true));
        assert!(!still_waits(Command::Delete(Key::new("k")), false));
        assert!(!still_waits(Command::Get(Key::new("k")), true));
    }

    fn with_lingering_pop() -> Ends {
        let pop = Command::Call(Call::parse(0, &["BRPOP", "jobs", "0"]).unwrap());
        let mut ends = Ends::with_request(pop, false);
        ends.run_ms(9000);
        assert_eq!(ends.sender.traffic.replies, []);
        assert!(ends.sender.link(SHARD).unwrap().may_dial(), "other requests need a new tunnel");
        ends
    }

    #[test]
    fn a_pop_gets_its_element_although_the_receiving_node_has_long_had_no_leader() {
        let mut ends = with_lingering_pop();
        let Some(&Input::Request { ticket, .. }) = ends.of_receiver.local.first() else {
            panic!("the pop was never sent")
        };
        ends.receiver.reply(&mut ends.of_receiver, ticket, Reply::Done);

        ends.run_ms(1000);
        assert!(matches!(ends.sender.traffic.replies[..], [(_, Reply::Done)]));
        assert!(ends.receiver.is_empty() && ends.sender.wake_at().is_none());
    }

    #[test]
    fn a_lingering_tunnel_ends_with_its_client_or_with_the_silence_of_the_receiving_node() {
        let mut ends = with_lingering_pop();
        ends.sender.end(1);
        ends.run_ms(1000);
        assert!(ends.receiver.is_empty() && ends.sender.traffic.replies.is_empty());

        let mut ends = with_lingering_pop();
        ends.receiver = ReceivingNode::default();
        ends.run_ms(2000);
        assert!(matches!(
            ends.sender.traffic.replies[..],
            [(_, Reply::Error(ErrorKind::Unknown, _))]
        ));
    }
}
