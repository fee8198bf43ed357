//! A real front end with one client of RESP, at a node of a simulated cluster with slow links.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftcache::raft::NodeId;
use raftcache::replica::group::{Config, Input, Now, PeerMessage};
use raftcache::replica::router::Router;
use raftcache::request::Reply;
use raftcache::server::frontend::{
    ClientLimits, Frontend, LISTENERS, Node, NumberedSocket, Output, Readiness, Socket, Sockets,
};

use crate::cluster::Cluster;

/// The time that a message takes from one node to another. The turns of a node take little beside it.
pub const ONE_WAY_MS: u64 = 40;

/// The size of the replies that the socket holds for its client.
const SOCKET_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Wire {
    requests: BytesMut,
    replies: Vec<u8>,
}

struct FakeSocket(Arc<Mutex<Wire>>);

impl Socket for FakeSocket {
    fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 1).into())
    }

    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize> {
        let requests = &mut self.0.lock().unwrap().requests;
        let count = requests.len().min(most);
        input.extend_from_slice(&requests.split_to(count));
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn is_at_end(&mut self) -> bool {
        false
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let replies = &mut self.0.lock().unwrap().replies;
        let count = bytes.len().min(SOCKET_BYTES - replies.len());
        replies.extend_from_slice(&bytes[..count]);
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn send_parts(&mut self, parts: &[IoSlice]) -> io::Result<usize> {
        self.send(&Vec::from_iter(parts.iter().map(|part| &part[..])).concat())
    }

    fn close_sending_side(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The sockets of a front end that has one client.
struct OneSocket {
    unaccepted: Option<FakeSocket>,
    id: u64,
}

impl Sockets for OneSocket {
    fn poll(&mut self, _: Duration, mut report: impl FnMut(u64, Readiness)) -> io::Result<()> {
        report(self.id, Readiness { is_readable: true, is_writable: true, ..Readiness::default() });
        Ok(())
    }

    fn accept(&mut self) -> io::Result<Option<NumberedSocket>> {
        let Some(socket) = self.unaccepted.take() else { return Ok(None) };
        self.id = 1;
        Ok(Some((self.id, Box::new(socket))))
    }

    fn stop_listening(&mut self) {}
}

/// Gives a front end the outputs of a turn, and runs its rounds until it waits. `instant` is its time.
pub fn run_rounds(
    frontend: &mut Frontend<impl Sockets>,
    mut outputs: Vec<Output>,
    router: &mut Router,
    now: Now,
    instant: Instant,
) {
    frontend.wait(Duration::ZERO).unwrap();
    loop {
        let usage = Default::default;
        let node = Node { router, clock: &|| now, instant: &|| instant, random: || 1, usage };
        frontend.deliver(outputs.drain(..), node);
        if !frontend.needs_round() {
            return;
        }
    }
}

/// Encodes commands whose arguments are separated by spaces.
pub fn encode(commands: &[String]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands {
        bytes.extend_from_slice(format!("*{}\r\n", command.split(' ').count()).as_bytes());
        for arg in command.split(' ') {
            bytes.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
        }
    }
    bytes
}

struct DelayedMessage {
    due_ms: u64,
    message: (NodeId, NodeId, PeerMessage),
}

/// A client, its front end, and the cluster behind that.
pub struct Client {
    pub cluster: Cluster,
    node: NodeId,
    frontend: Frontend<OneSocket>,
    /// The clock of the front end, which only a test advances.
    pub instant: Instant,
    wire: Arc<Mutex<Wire>>,
    delayed: VecDeque<DelayedMessage>,
    /// The size of all replies that the router has handed to the front end.
    pub reply_bytes: usize,
    /// The number of requests that the front end has handed to the router.
    pub passed_on: usize,
    /// Further outputs for the front end.
    pub outputs: Vec<Output>,
}

impl Client {
    /// Connects to a node. No other client may use the connection 1 there, or leave a reply untaken.
    pub fn connect(mut cluster: Cluster, node: NodeId) -> Self {
        cluster.keeps_fences = true;
        let wire = Arc::<Mutex<Wire>>::default();
        let sockets = OneSocket { unaccepted: Some(FakeSocket(Arc::clone(&wire))), id: LISTENERS };
        let mut frontend = Frontend::new(sockets, &ClientLimits::default(), 1).unwrap();
        frontend.set_request_timeout(Config::new("", 0).request_timeout);
        let mut client = Self {
            cluster,
            node,
            frontend,
            instant: Instant::now(),
            wire,
            delayed: VecDeque::new(),
            reply_bytes: 0,
            passed_on: 0,
            outputs: Vec::new(),
        };

        // The nodes get used to their slow links.
        client.run_ms(10 * ONE_WAY_MS);
        client
    }

    pub fn send(&mut self, commands: &[String]) {
        self.send_bytes(&encode(commands));
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.wire.lock().unwrap().requests.extend_from_slice(bytes);
    }

    /// The bytes that wait in the socket for the front end.
    pub fn unread_bytes(&self) -> usize {
        self.wire.lock().unwrap().requests.len()
    }

    pub fn is_connected(&self) -> bool {
        Arc::strong_count(&self.wire) > 1
    }

    /// Takes the replies that have arrived so far.
    pub fn take_replies(&mut self) -> String {
        String::from_utf8(std::mem::take(&mut self.wire.lock().unwrap().replies)).unwrap()
    }

    /// Takes the replies to all that was sent, of which none may be an error. Returns their size.
    pub fn read_all(&mut self) -> usize {
        const LAST_REPLY: &[u8] = b"$8\r\nthe-last\r\n";
        self.send(&["ECHO the-last".to_owned()]);

        let give_up_at = self.cluster.now_ms + 200_000;
        let mut bytes = 0;
        loop {
            assert!(self.cluster.now_ms < give_up_at, "the replies end after {bytes} bytes");
            self.run_ms(1);
            let replies = self.take_replies();
            assert!(!replies.starts_with('-') && !replies.contains("\r\n-"), "{replies}");

            bytes += replies.len();
            if replies.as_bytes().ends_with(LAST_REPLY) {
                return bytes - LAST_REPLY.len();
            }
        }
    }

    /// Sends a pipeline, and returns the milliseconds until its last reply.
    pub fn time_ms(&mut self, commands: &[String]) -> u64 {
        let start_ms = self.cluster.now_ms;
        self.send(commands);
        self.read_all();
        self.cluster.now_ms - start_ms
    }

    /// Lets time pass without reading.
    pub fn run_ms(&mut self, millis: u64) {
        for _ in 0..millis {
            self.run_front_end();
            self.delay_messages();
            self.cluster.run_ms(1);
        }
    }

    /// Gives the front end the outputs of the last turn, and its inputs to the next.
    fn run_front_end(&mut self) {
        let cluster = &mut self.cluster;
        let mut outputs = std::mem::take(&mut self.outputs);
        outputs.extend(cluster.held.drain(..).map(|(_, ticket)| Output::Paused(ticket)));
        let replies = std::mem::take(&mut cluster.replies);
        self.reply_bytes += replies.values().map(Reply::size_bytes).sum::<usize>();
        let replies = replies.into_iter().map(|((_, ticket), reply)| (ticket, reply));
        outputs.push(Output::Replies(replies.collect()));

        let now = cluster.now();
        let node = cluster.nodes.get_mut(&self.node).unwrap();
        run_rounds(&mut self.frontend, outputs, &mut node.router, now, self.instant);

        let needs_turn = self.frontend.needs_turn();
        let mut inputs = Vec::new();
        self.frontend.take_inputs(&mut inputs);
        self.passed_on += inputs.iter().filter(|it| matches!(it, Input::Request { .. })).count();
        node.inbox.extend(inputs);
        if needs_turn {
            cluster.request_turn(self.node);
        }
    }

    fn delay_messages(&mut self) {
        let Cluster { network, now_ms, .. } = &mut self.cluster;
        let due_ms = *now_ms + ONE_WAY_MS;
        self.delayed.extend(network.drain(..).map(|message| DelayedMessage { due_ms, message }));
        while let Some(delayed) = self.delayed.pop_front_if(|delayed| delayed.due_ms <= *now_ms) {
            network.push_back(delayed.message);
        }
    }
}
