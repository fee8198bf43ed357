//! Many clients of RESP at the real front end of one node of a simulated cluster.
//!
//! The sockets hold no copies, so that the memory of a test is that of the nodes. A client knows the
//! size of the replies that it expects, and only counts their bytes.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use raftcache::raft::NodeId;
use raftcache::server::frontend::{
    ClientLimits, Frontend, LISTENERS, NumberedSocket, Output, Readiness, Socket, Sockets,
};

use crate::cluster::Cluster;
use crate::front_end::run_rounds;

/// The size of the replies that a socket holds for its client.
pub const SOCKET_BYTES: usize = 256 << 10;

/// One connection, with the state of its client.
#[derive(Default)]
pub struct Wire {
    requests: VecDeque<Bytes>,
    /// The size of the replies in the socket.
    unread_bytes: usize,
    /// The size of the replies that the client has yet to take.
    pub missing_bytes: usize,
    /// The size of the replies that the client takes in each millisecond.
    pub bytes_per_ms: usize,
    /// The first reply that is an error. The replies of the tests have no other minus.
    pub error: Option<String>,
    pub has_hung_up: bool,
    pub is_closed: bool,
    is_full: bool,
    /// Whether the next poll reports the socket.
    has_changed: bool,
}

/// The end of a connection that a test has.
#[derive(Clone)]
pub struct Client(Arc<Mutex<Wire>>);

impl Client {
    pub fn wire(&self) -> MutexGuard<'_, Wire> {
        self.0.lock().unwrap()
    }

    /// Sends bytes, for which the client expects replies of this size.
    pub fn send(&self, request: &Bytes, reply_bytes: usize) {
        let mut wire = self.wire();
        wire.requests.push_back(request.clone());
        wire.missing_bytes += reply_bytes;
        wire.has_changed = true;
    }

    pub fn hang_up(&self) {
        let mut wire = self.wire();
        wire.has_hung_up = true;
        wire.has_changed = true;
    }

    /// Whether the node has left some of its bytes unread.
    pub fn is_sending(&self) -> bool {
        !self.wire().requests.is_empty()
    }

    /// Whether it has all its replies, or has failed.
    pub fn is_done(&self) -> bool {
        let wire = self.wire();
        wire.missing_bytes == 0 || wire.error.is_some() || wire.is_closed
    }

    #[track_caller]
    pub fn assert_served(&self, who: &str) {
        let wire = self.wire();
        assert_eq!((&wire.error, wire.is_closed, wire.missing_bytes), (&None, false, 0), "{who}");
    }

    fn read(&self) {
        let mut wire = self.wire();
        let count = wire.unread_bytes.min(wire.bytes_per_ms);
        wire.unread_bytes -= count;
        wire.missing_bytes = wire.missing_bytes.saturating_sub(count);

        // As Linux does, the socket reports room only when much of it is free.
        if wire.is_full && wire.unread_bytes < SOCKET_BYTES / 2 {
            wire.is_full = false;
            wire.has_changed = true;
        }
    }
}

/// The end of a connection that the node has.
struct NodeEnd(Client);

impl Drop for NodeEnd {
    fn drop(&mut self) {
        // A failed assertion may have poisoned the lock.
        if let Ok(mut wire) = self.0.0.lock() {
            wire.is_closed = true;
        }
    }
}

impl Socket for NodeEnd {
    fn addresses(&self) -> (SocketAddr, SocketAddr) {
        (([127, 0, 0, 1], 2).into(), ([127, 0, 0, 1], 1).into())
    }

    fn receive(&mut self, input: &mut BytesMut, most: usize) -> io::Result<usize> {
        let mut wire = self.0.wire();
        let mut count = 0;
        while let Some(request) = wire.requests.front_mut().filter(|_| count < most) {
            let taken = request.len().min(most - count);
            input.extend_from_slice(&request[..taken]);
            request.advance(taken);
            count += taken;
            wire.requests.pop_front_if(|request| request.is_empty());
        }
        wire.has_changed |= count > 0 && wire.has_hung_up && wire.requests.is_empty();
        if count == 0 && !wire.has_hung_up { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn is_at_end(&mut self) -> bool {
        let wire = self.0.wire();
        wire.has_hung_up && wire.requests.is_empty()
    }

    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send_parts(&[IoSlice::new(bytes)])
    }

    fn send_parts(&mut self, parts: &[IoSlice]) -> io::Result<usize> {
        let mut wire = self.0.wire();
        if let Some(error) = parts.iter().find(|part| part.starts_with(b"-")) {
            wire.error.get_or_insert_with(|| String::from_utf8_lossy(error).into_owned());
        }

        let offered_bytes: usize = parts.iter().map(|part| part.len()).sum();
        let count = offered_bytes.min(SOCKET_BYTES - wire.unread_bytes);
        wire.unread_bytes += count;
        wire.is_full = count == 0;
        if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
    }

    fn close_sending_side(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The sockets of the front end. They report each change once, as epoll does.
#[derive(Default)]
struct CrowdSockets {
    backlog: Arc<Mutex<VecDeque<Client>>>,
    accepted: BTreeMap<u64, Client>,
}

impl Sockets for CrowdSockets {
    fn poll(&mut self, _: Duration, mut report: impl FnMut(u64, Readiness)) -> io::Result<()> {
        if !self.backlog.lock().unwrap().is_empty() {
            report(LISTENERS, Readiness::default());
        }
        for (&id, client) in &self.accepted {
            let mut wire = client.wire();
            let readiness = Readiness {
                is_readable: !wire.requests.is_empty(),
                is_writable: !wire.is_full,
                // As in TCP, the end of the input is stuck behind the unread bytes.
                has_hung_up: wire.has_hung_up && wire.requests.is_empty(),
                has_failed: false,
            };
            if std::mem::take(&mut wire.has_changed) {
                report(id, readiness);
            }
        }
        Ok(())
    }

    fn accept(&mut self) -> io::Result<Option<NumberedSocket>> {
        let Some(client) = self.backlog.lock().unwrap().pop_front() else { return Ok(None) };
        let id = self.accepted.len() as u64 + 1;
        self.accepted.insert(id, client.clone());
        Ok(Some((id, Box::new(NodeEnd(client)))))
    }

    fn stop_listening(&mut self) {}
}

/// The clients, their front end, and the cluster behind it.
pub struct Crowd {
    pub cluster: Cluster,
    pub node: NodeId,
    frontend: Frontend<CrowdSockets>,
    clients: Vec<Client>,
    /// The time of the front end at which the cluster's time is 0.
    clock_origin: Instant,
}

impl Crowd {
    /// Starts the front end of a node. No other client may leave a reply untaken.
    pub fn new(mut cluster: Cluster, node: NodeId, limits: &ClientLimits) -> Self {
        cluster.shared_pushes = Some(Vec::new());
        // Even a single socket goes to the I/O threads, if there are any.
        let limits = ClientLimits { pool_from_sockets: 1, ..limits.clone() };
        let frontend = Frontend::new(CrowdSockets::default(), &limits, 1).unwrap();
        Self { cluster, node, frontend, clients: Vec::new(), clock_origin: Instant::now() }
    }

    /// Connects a client that takes this many bytes of its replies in each millisecond.
    pub fn connect(&mut self, bytes_per_ms: usize) -> Client {
        let client = Client(Arc::new(Mutex::new(Wire { bytes_per_ms, ..Wire::default() })));
        self.frontend.sockets.backlog.lock().unwrap().push_back(client.clone());
        self.clients.push(client.clone());
        client
    }

    pub fn run_ms(&mut self, millis: u64) {
        for _ in 0..millis {
            self.clients.iter().for_each(Client::read);
            self.run_front_end();
            self.cluster.run_ms(1);
        }
    }

    /// Lets whole seconds pass for the front end. To save time, each is a millisecond for the cluster.
    pub fn skip_seconds(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.clock_origin += Duration::from_millis(999);
            self.run_ms(1);
        }
    }

    /// Lets time pass until these clients are done, but for at most `millis`.
    pub fn run_until_done(&mut self, clients: &[Client], millis: u64) {
        let give_up_at = self.cluster.now_ms + millis;
        while !clients.iter().all(Client::is_done) && self.cluster.now_ms < give_up_at {
            self.run_ms(1);
        }
    }

    /// Lets time pass until these clients have the beginning of a reply in their sockets.
    pub fn run_until_answered(&mut self, clients: &[Client], millis: u64) {
        let give_up_at = self.cluster.now_ms + millis;
        while clients.iter().any(|client| client.wire().unread_bytes == 0) {
            assert!(self.cluster.now_ms < give_up_at, "a request still waits");
            self.run_ms(1);
        }
    }

    /// Gives the front end the outputs of the last turn, and its inputs to the next.
    fn run_front_end(&mut self) {
        let cluster = &mut self.cluster;
        let pushes = cluster.shared_pushes.replace(Vec::new()).unwrap();
        let mut outputs = Vec::from_iter(pushes.into_iter().map(Output::Push));
        outputs.extend(cluster.held.drain(..).map(|(_, ticket)| Output::Paused(ticket)));
        outputs.extend(cluster.claims.drain(..).map(Output::Claim));
        let replies = std::mem::take(&mut cluster.replies).into_iter();
        outputs
            .push(Output::Replies(replies.map(|((_, ticket), reply)| (ticket, reply)).collect()));

        let now = cluster.now();
        let instant = self.clock_origin + Duration::from_millis(cluster.now_ms);
        let node = cluster.nodes.get_mut(&self.node).unwrap();
        run_rounds(&mut self.frontend, outputs, &mut node.router, now, instant);
        self.frontend.take_inputs(&mut node.inbox);
    }
}
