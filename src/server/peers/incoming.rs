//! Receives the messages of other nodes.
//!
//! A connection has to pass the [handshake](super::auth::accept). Then its messages go
//! to the event loop, for as long as the node key that it has proved to know is still valid. A node
//! key is the secret that the members share. If a message can't be decoded, the connection is
//! closed and the log says why.
//!
//! Each stage of the handshake has its own limit on the number of connections. Otherwise,
//! unauthenticated connections could use up the limit and keep the members out. The bytes of
//! incomplete frames are limited for all connections together, because many connections with one
//! large frame each could fill the memory.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;

use super::auth::accept;
use super::auth::handshake::Conversation;
use super::dial::configure_socket;
use super::frame_queue::PIECE_BYTES;
use super::sockets::{Received, Socket, SocketState};
use super::{Peers, tunnels};
use crate::raft::NodeId;
use crate::replica::group::{ARRIVAL_BYTES, Input, KeyRing, PeerMessage};
use crate::replica::peer::{
    Binding, Endpoints, FRAME_HEAD_BYTES, FrameDecoder, Hello, Intent, LinkClass, PeerError, Proof,
    Refusal, Side, Step, Welcome,
};
use crate::server::system::listen;
use crate::util::address;

/// Minimum space in the buffer for each read from the socket.
const READ_BYTES: usize = 64 << 10;

/// After a connection has received this many bytes, it isn't read again until the next turn of the
/// event loop.
const TURN_BYTES: usize = 256 << 10;

/// Memory for the rest of a large frame is reserved only once that rest is at most this many times
/// as large as the part that has arrived.
const MAX_GROWTH: usize = 128;

/// The shortest time between two reports that bytes arrive. Each costs a message to the leader.
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(100);

/// The request to close a connection. From the moment it is sent, no further message of that
/// connection is delivered.
#[derive(Default)]
pub struct CloseRequest {
    is_sent: Cell<bool>,
    sent: Notify,
}

impl CloseRequest {
    pub(super) fn send(&self) {
        self.is_sent.set(true);
        self.sent.notify_one();
    }
}

/// Connections in one stage of their handshake, the oldest first.
#[derive(Default)]
struct HandshakeQueue(RefCell<Vec<QueuedHandshake>>);

/// One connection in a [`HandshakeQueue`].
struct QueuedHandshake {
    source: IpAddr,
    /// Dropping this displaces the connection. It is closed once the connection has left the stage.
    displace: oneshot::Sender<()>,
}

impl HandshakeQueue {
    /// Runs `work`, a connection's part of this stage, unless a newer connection displaces it
    /// first. If the stage is full, it drops the oldest connection of the IP address that has the
    /// most connections in it.
    async fn run<T>(
        &self,
        limit: usize,
        source: IpAddr,
        work: impl Future<Output = T>,
    ) -> Result<T, LinkError> {
        let (displace, displaced) = oneshot::channel();
        self.enter(limit, QueuedHandshake { source, displace });
        tokio::select! {
            biased;
            result = work => Ok(result),
            _ = displaced => Err(LinkError::Displaced),
        }
    }

    fn enter(&self, limit: usize, new: QueuedHandshake) {
        let mut places = self.0.borrow_mut();
        places.retain(|place| !place.displace.is_closed());

        if places.len() >= limit {
            let mut counts = BTreeMap::<IpAddr, usize>::new();
            for place in places.iter() {
                *counts.entry(place.source).or_default() += 1;
            }
            // `max_by_key` returns the last of equal elements, which is the oldest after `rev`.
            let oldest = (0..places.len()).rev().max_by_key(|&at| counts[&places[at].source]);
            if let Some(at) = oldest {
                places.remove(at);
            }
        }
        places.push(new);
    }
}

/// The stages of the handshake at one listener, and its established links. Each has room for a
/// limited number of connections.
struct ConnectionQuotas {
    /// Connections that haven't sent a byte yet.
    silent: HandshakeQueue,
    /// Connections whose TLS handshake or first message, the hello, is being read.
    greeting: HandshakeQueue,
    /// Connections that have sent a hello, but haven't proved that they know a node key.
    unproved: HandshakeQueue,
    /// Connections that have proved that they know a node key, and are finishing the handshake.
    proved: HandshakeQueue,
    /// One permit for each link that may be established.
    links: Arc<Semaphore>,
}

/// Accepts connections of other nodes. This never ends.
pub async fn accept(listener: TcpListener, peers: Rc<Peers>) {
    let quotas = Rc::new(ConnectionQuotas {
        silent: HandshakeQueue::default(),
        greeting: HandshakeQueue::default(),
        unproved: HandshakeQueue::default(),
        proved: HandshakeQueue::default(),
        links: Arc::new(Semaphore::new(peers.limits.incoming_connections)),
    });
    let serve = |stream, source: SocketAddr| {
        tokio::task::spawn_local(serve(stream, source.ip(), Rc::clone(&peers), Rc::clone(&quotas)));
    };
    listen::accept(listener, serve).await;
}

async fn serve(stream: TcpStream, source: IpAddr, peers: Rc<Peers>, quotas: Rc<ConnectionQuotas>) {
    let subject = format!("closed a connection from {source} to the port for nodes");
    match exchange(stream, source, &peers, &quotas).await {
        Ok(()) => {}
        Err(LinkError::Io(error)) if error.kind() != io::ErrorKind::PermissionDenied => {
            log::debug!("{subject}: {error}");
        }
        Err(error @ LinkError::ReachedItself(_)) => {
            peers.log_rate_limited(subject, log::Level::Info, &error.to_string());
        }
        Err(error) => peers.log_rate_limited(subject, log::Level::Warn, &error.to_string()),
    }
}

/// Takes a connection through the stages of the handshake, and then serves it.
async fn exchange(
    stream: TcpStream,
    source: IpAddr,
    peers: &Rc<Peers>,
    quotas: &ConnectionQuotas,
) -> Result<(), LinkError> {
    configure_socket(&stream, peers.limits.stall_timeout)?;
    let limit = peers.limits.unidentified_connections;
    let is_remote = address::is_remote(source, stream.local_addr()?.ip());

    // The first byte shows whether the connection uses TLS.
    let mut first = [0];
    let first_byte = timeout(peers.patience(peers.limits.hello_timeout), stream.peek(&mut first));
    let in_time = quotas.silent.run(limit, source, first_byte).await?;
    let peeked = in_time.map_err(|_| LinkError::Unidentified)?;
    peeked?;

    let greeting = accept::greet(stream, first[0], peers);
    let (mut talk, hello) = quotas.greeting.run(limit, source, greeting).await??;
    let opening = accept::open(&mut talk, &hello, source, peers);
    let opening = quotas.unproved.run(limit, source, opening).await??;

    // A node of another shard has no node key of this cluster. It proves its shard's key instead.
    if opening.intent == Intent::Tunnel {
        tunnels::note_call(peers, &hello, source);
        let admission = tunnels::admit(talk, &hello, peers);
        let (talk, sender) = quotas.unproved.run(limit, source, admission).await??;
        peers.note_admitted(is_remote);
        return Ok(tunnels::serve(talk, sender, &hello, peers).await?);
    }

    let stage = if opening.is_proved { &quotas.proved } else { &quotas.unproved };
    let handshake = async {
        let checked = accept::check(&mut talk, &hello, opening, source, is_remote, peers);
        let Some(proofs) = checked.await? else {
            return Ok::<_, LinkError>(None);
        };
        // A probe carries no frames. The seal comes before the welcome's checks, because another
        // process of the sender could be admitted while the seal waits for the network.
        if hello.to.is_some() {
            talk = talk.seal().await?;
        }
        let link = welcome(&mut talk, &hello, source, peers, quotas).await?;
        Ok(link.map(|link| (talk, hello, proofs, link)))
    };
    let accepted = stage.run(limit, source, handshake).await??;
    // Only a link continues. A probe, and a request such as one to join, have been answered by now.
    let Some((talk, hello, proofs, (endpoints, _permit))) = accepted else { return Ok(()) };

    peers.note_admitted(is_remote);
    receive_messages(talk, &hello, proofs, endpoints, source, peers).await
}

/// Hands an established link to the event loop, and waits until it ends.
async fn receive_messages(
    talk: Conversation,
    hello: &Hello,
    proofs: Vec<Proof>,
    endpoints: Endpoints,
    source: IpAddr,
    peers: &Rc<Peers>,
) -> Result<(), LinkError> {
    let credentials = Rc::new(Credentials {
        binding: talk.binding()?,
        has_tls: talk.has_tls(),
        proofs: RefCell::new(proofs),
    });
    let mut input = BytesMut::with_capacity(READ_BYTES);
    input.extend_from_slice(&talk.input);
    let socket = Socket::new(talk.stream, &mut input)?;

    let close_requested = peers.register_incoming(hello, source);
    let mut reader = LinkReader {
        from: hello.sender.node,
        input,
        decoder: FrameDecoder::new(endpoints, peers.limits.frame_bytes),
        peers: Rc::clone(peers),
        credentials: Rc::clone(&credentials),
        changes: peers.access.changes(),
        close_requested: Rc::clone(&close_requested),
        bytes_this_turn: 0,
        arrivals: (hello.class == LinkClass::Entries).then(Arrivals::default),
        partial_frame_bytes: 0,
    };
    // The keys may have changed during the handshake.
    reader.changes.mark_changed();

    let mut changes = peers.access.changes();
    let outdated = async {
        while credentials.are_valid(peers) {
            if changes.changed().await.is_err() {
                break;
            }
        }
    };
    let receive = async {
        let registration = peers.sockets.add(socket, move |socket| reader.receive(socket))?;
        registration.ended().await
    };
    // The reader itself checks for outdated credentials and for a request to close, but only when
    // bytes arrive. The first two branches also close a connection on which nothing arrives.
    let ended = tokio::select! {
        biased;
        () = outdated => Err(LinkError::Outdated),
        () = close_requested.sent.notified() => Ok(()),
        ended = receive => ended,
    };

    peers.unregister_incoming(hello, &close_requested);
    if let Err(LinkError::Outdated) = ended {
        // A node with the old key may have answered probes, so their results aren't trusted any
        // more.
        peers.forget_probed_addresses();
    }
    ended
}

/// Replies to the hello of a node that has passed authentication. Returns `None` if the hello was
/// only a probe, which asks who is at this address and opens no link. A link takes a permit, and
/// needs the group to admit the sender's process instance. It also makes a node without a cluster
/// join the sender's. A refusal is sent, and then returned as the error.
async fn welcome(
    talk: &mut Conversation,
    hello: &Hello,
    source: IpAddr,
    peers: &Peers,
    quotas: &ConnectionQuotas,
) -> Result<Option<(Endpoints, OwnedSemaphorePermit)>, LinkError> {
    // A probe needs no permit, so it is answered even if none is left.
    let permit = Arc::clone(&quotas.links).try_acquire_owned().map_err(|_| Refusal::TooMany);
    let with_permit = |link: Option<Endpoints>| link.map(|link| Ok((link, permit?))).transpose();
    let mut checked = peers.check_hello(hello).and_then(with_permit);
    if matches!(checked, Ok(Some(_))) {
        checked = peers.admit_run(&hello.sender).await.and(checked);
    }

    let welcome = match &checked {
        Ok(_) => Welcome::Accepted(peers.own()),
        Err(refusal) => Welcome::Refused(*refusal),
    };
    talk.send(Step::Welcome(welcome.encode().into())).await?;

    peers.lifecycle.on_link_answered(hello, source, peers);
    if let Some(member) = hello.to
        && is_own_process(hello, peers)
    {
        return Err(LinkError::ReachedItself(peers.describe(member)));
    }
    let name = hello.sender.name.escape_debug();
    checked.map_err(|refusal| LinkError::Refused(name.to_string(), explain(hello, refusal, peers)))
}

/// Whether the hello comes from this very process. The node id alone doesn't show that, because a
/// process that runs on a copy of the data directory has the same one.
fn is_own_process(hello: &Hello, peers: &Peers) -> bool {
    let own = peers.own();
    hello.sender.node == own.node && hello.sender.run == own.run
}

/// Why this node closes a connection.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("it didn't say in time which node it belongs to")]
    Unidentified,
    #[error("too many handshakes are in progress, so a newer connection has displaced it")]
    Displaced,
    #[error("it lacks the node key or the TLS that the cluster now requires")]
    Outdated,
    #[error("the incomplete messages of all nodes together exceed {0} bytes")]
    PartialFrames(usize),
    #[error("refused node {0}: {1}")]
    Refused(String, String),
    #[error(
        "this node has reached itself at the address of {0}. This is expected until it has \
         replaced that member; if both nodes should be members, give each its own \
         --peer-advertise"
    )]
    ReachedItself(String),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Explains a refusal to the operator of this node.
fn explain(hello: &Hello, refusal: Refusal, peers: &Peers) -> String {
    match (refusal, hello.sender.cluster, hello.to) {
        (Refusal::ForeignCluster(ours), Some(theirs), _) => format!(
            "it belongs to cluster {theirs}, and this node to {ours}. Clusters can't be merged: \
             to move a node, start it with --join and an empty data directory"
        ),
        (Refusal::WrongAddressee(ours), ..) if hello.sender.node == ours => {
            "it uses a copy of this node's data directory: start it with an empty one, and --join"
                .to_owned()
        }
        (Refusal::WrongAddressee(_), ..) if !peers.own().member => {
            accept::IN_PLACE_OF_MEMBER.to_owned()
        }
        (Refusal::WrongAddressee(_), _, Some(to)) => format!(
            "it expects {} at this address. If that node has moved, start it again, so that it \
             tells its peers its address",
            peers.describe(to)
        ),
        (refusal, ..) => refusal.to_string(),
    }
}

/// The credentials with which a connection has shown that it belongs to a member.
struct Credentials {
    binding: Binding,
    has_tls: bool,
    proofs: RefCell<Vec<Proof>>,
}

impl Credentials {
    /// Whether the connection still meets the cluster's current requirements for the node key and
    /// TLS.
    fn are_valid(&self, peers: &Peers) -> bool {
        let ring = peers.access.ring();
        let proofs = self.proofs.borrow();
        let is_proved = self.binding.verify(Side::Dialer, &ring, &proofs);
        is_proved && (self.has_tls || !peers.access.requires_tls())
    }
}

/// The bytes of a connection that the group hasn't been told of.
#[derive(Default)]
struct Arrivals {
    bytes: usize,
    reported_at: Option<Instant>,
}

impl Arrivals {
    /// Adds bytes that have arrived. Returns whether to report them now.
    fn add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        let is_due = self.bytes >= ARRIVAL_BYTES
            && self.reported_at.is_none_or(|at| at.elapsed() >= ARRIVAL_INTERVAL);
        if is_due {
            *self = Self { bytes: 0, reported_at: Some(Instant::now()) };
        }
        is_due
    }
}

/// Reads the messages of a connection.
struct LinkReader {
    from: NodeId,
    input: BytesMut,
    decoder: FrameDecoder,
    peers: Rc<Peers>,
    credentials: Rc<Credentials>,
    /// Shows whether the credentials have to be checked again.
    changes: watch::Receiver<KeyRing>,
    close_requested: Rc<CloseRequest>,
    /// Bytes that were received since the connection last waited for a turn.
    bytes_this_turn: usize,
    /// `None` unless the connection carries entries.
    arrivals: Option<Arrivals>,
    /// This connection's share of the bytes of all incomplete frames.
    partial_frame_bytes: usize,
}

impl LinkReader {
    /// Passes the messages that have arrived to the inbox, up to [`TURN_BYTES`] at a time. Fails if
    /// the connection no longer has the node key or the TLS that the cluster requires.
    fn receive(&mut self, socket: &mut Socket) -> Result<SocketState, LinkError> {
        if self.changes.has_changed().unwrap_or(false) {
            self.changes.mark_unchanged();
            if !self.credentials.are_valid(&self.peers) {
                return Err(LinkError::Outdated);
            }
        }
        if self.close_requested.is_sent.get() {
            return Ok(SocketState::Ended);
        }

        loop {
            self.decode()?;
            // The inbox has no limit, so the next turn has to empty it first.
            if self.bytes_this_turn >= TURN_BYTES {
                self.bytes_this_turn = 0;
                self.peers.inbox.request_turn();
                return Ok(SocketState::Pauses);
            }

            if !socket.is_readable() {
                return Ok(SocketState::Waits);
            }
            self.make_room();
            match socket.read(&mut self.input, PIECE_BYTES)? {
                Received::Bytes(count) => self.note_received(count),
                Received::Nothing => return Ok(SocketState::Waits),
                Received::End if self.input.is_empty() => return Ok(SocketState::Ended),
                Received::End => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            }
        }
    }

    fn note_received(&mut self, bytes: usize) {
        self.bytes_this_turn += bytes;

        let Some(arrivals) = &mut self.arrivals else { return };
        let is_report_due = arrivals.add(bytes);
        if is_report_due {
            self.peers.inbox.submit(Input::BytesArrived(self.from));
        }
    }

    /// Takes all complete frames off the input.
    fn decode(&mut self) -> Result<(), LinkError> {
        while let Some(message) = self.decoder.decode(&mut self.input)? {
            match message {
                PeerMessage::KeyProofs(new) => {
                    self.credentials.proofs.replace(new.iter().copied().take(2).collect());
                }
                message => self.peers.inbox.submit(Input::Peer { from: self.from, message }),
            }
        }
        self.set_partial_frame_bytes(self.input.len())
    }

    /// Reserves memory for the next read. A frame's declared size is trusted only once enough of
    /// the frame has arrived, so a header alone can't make this node reserve much memory.
    fn make_room(&mut self) {
        let arrived = self.input.len();
        let length = self.input.first_chunk().map_or(0, |&head| u32::from_le_bytes(head)) as usize;
        if length >= 2 * PIECE_BYTES && arrived >= PIECE_BYTES {
            // A buffer that grows may be copied, so a large frame gets its room in one step.
            let rest = FRAME_HEAD_BYTES + length - arrived;
            if rest <= MAX_GROWTH * arrived {
                self.input.reserve(rest + READ_BYTES);
            }
        }
        self.input.reserve(if arrived >= FRAME_HEAD_BYTES { READ_BYTES } else { 1 });
    }

    /// Records that this connection holds `bytes` of an incomplete frame, and checks the limit
    /// on the total of all connections.
    fn set_partial_frame_bytes(&mut self, bytes: usize) -> Result<(), LinkError> {
        let before = std::mem::replace(&mut self.partial_frame_bytes, bytes);
        let total = self.peers.partial_frame_bytes.get() + bytes - before;
        self.peers.partial_frame_bytes.set(total);

        let limit = self.peers.limits.partial_frames_total_bytes;
        if total > limit && bytes > before && bytes > READ_BYTES {
            return Err(LinkError::PartialFrames(limit));
        }
        Ok(())
    }
}

impl Drop for LinkReader {
    fn drop(&mut self) {
        // This can't fail, because only a growing share can exceed the limit.
        let _ = self.set_partial_frame_bytes(0);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_flood_displaces_its_own_oldest_connections() {
        let stage = HandshakeQueue::default();
        let mut context = Context::from_waker(Waker::noop());
        let enter = |host| Box::pin(stage.run(3, [127, 0, 0, host].into(), pending::<()>()));
        let mut all = [1, 2, 2, 2, 2].map(enter);
        assert!(
            all.iter_mut().all(|connection| connection.as_mut().poll(&mut context).is_pending())
        );
        let displaced = all.map(|mut connection| connection.as_mut().poll(&mut context).is_ready());
        assert_eq!(displaced, [false, true, true, false, false]);
    }
}
