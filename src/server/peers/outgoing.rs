//! A link: one connection to another node, for messages that this node sends.
//!
//! A link connects when it is opened or has a frame to send, and then stays connected. The frames
//! of a turn are gathered in a buffer, and the event loop writes them at the end of the turn.
//! The link's task connects, writes what didn't fit into the socket and the further pieces of a
//! large frame, and notices when the connection breaks.
//!
//! Every frame is either sent, in order, or followed by an [`Input::LinkLost`], so that the router
//! can repeat what matters. If the queue is full, frames are dropped. The router is told when the
//! first one is dropped, and once more when the queue is empty again, if further ones were dropped.
//! So a slow node doesn't cause a flood of repetitions. Only the reply to a client's request isn't
//! dropped then: a short error replaces it.
//!
//! If the connection breaks, all queued frames are dropped. They would be outdated when they
//! arrive, and consensus knows better what to send next.
//!
//! A node has up to three links to each peer, so that urgent messages don't wait behind large ones:
//! for heartbeats, votes and acknowledgements; for entries and forwarded requests; and for
//! snapshots.

use std::cell::RefCell;
use std::io::{self, IoSlice, Write};
use std::rc::Rc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Peers;
use super::auth::handshake::Conversation;
use super::frame_queue::FrameQueue;
use super::sockets::Encryption;
use crate::raft::NodeId;
use crate::replica::group::{Input, NodeKey, PeerMessage, Run};
use crate::replica::peer::{Binding, Endpoints, LargeFrame, LinkClass, Side, encode_frame};
use crate::request::{ErrorKind, Reply, TOO_LARGE_TO_SEND};

/// The pause between two attempts to connect to a leader that may have exited. One attempt isn't
/// enough, because a dying process still accepts connections after it has closed its other ones.
const SUSPECT_PAUSE: Duration = Duration::from_millis(2);

/// A connection that ends sooner counts as a failed attempt to connect.
const SHORTEST_CONNECTION: Duration = Duration::from_millis(200);

/// The link to one node for one class of frames.
pub struct Link {
    /// The node that receives the frames.
    pub to: NodeId,
    /// The class of the frames.
    pub class: LinkClass,
    endpoints: Endpoints,
    /// The peers refer to this link as well, until they close it.
    peers: Rc<Peers>,
    state: RefCell<LinkState>,
    /// Wakes the task, because the state has changed.
    wake: Notify,
    /// Notified when nothing waits to be written any more, or when the connection is lost.
    idle: Notify,
    /// Ends the pause between two attempts to connect.
    retry: Notify,
    /// Ends even the shortest such pause, because the node has become the suspect.
    suspected: Notify,
}

struct LinkState {
    stream: Option<Rc<TcpStream>>,
    /// The address that the link last connected to, and the process instance that it found there.
    address: String,
    run: Run,
    output: FrameQueue,
    /// In `output`, the bytes that it has taken count as written.
    encryption: Encryption,
    /// When the socket last accepted bytes, or when the oldest waiting ones were queued.
    stalled_since: Instant,
    /// Number of frames that were dropped since the queue was last empty.
    dropped: u64,
    /// Whether the link accepts no more frames and ends when all waiting ones are written.
    closing: bool,
    /// Whether the link has to connect even without a frame.
    is_wanted: bool,
    /// Why the connection has to end now.
    broken: Option<String>,
}

impl LinkState {
    fn new(closing: bool) -> Self {
        Self {
            stream: None,
            address: String::new(),
            run: Run::default(),
            output: FrameQueue::default(),
            encryption: Encryption::default(),
            stalled_since: Instant::now(),
            dropped: 0,
            closing,
            is_wanted: false,
            broken: None,
        }
    }

    fn queued_bytes(&self) -> usize {
        self.output.size_bytes() + self.encryption.unsent_bytes()
    }

    /// Writes some of the queued bytes. Returns false if the queue needs a pause instead.
    fn write_to(&mut self, stream: &TcpStream) -> io::Result<bool> {
        let has_unsent = self.encryption.unsent_bytes() > 0;
        let waiting = if has_unsent { &[] } else { self.output.front() };
        if waiting.is_empty() && !has_unsent {
            return Ok(false);
        }
        let count = self.encryption.send(waiting, &mut NonBlocking(stream))?;
        self.output.advance(count);
        Ok(true)
    }
}

/// Writes to a socket without waiting for room.
struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Link {
    /// Creates a link that connects as soon as it has something to send.
    pub fn new(to: NodeId, class: LinkClass, endpoints: Endpoints, peers: Rc<Peers>) -> Self {
        let state = RefCell::new(LinkState::new(false));
        Self {
            to,
            class,
            endpoints,
            peers,
            state,
            wake: Notify::new(),
            idle: Notify::new(),
            retry: Notify::new(),
            suspected: Notify::new(),
        }
    }

    /// The size of the frames that aren't sent yet.
    pub(super) fn queued_bytes(&self) -> usize {
        self.state.borrow().queued_bytes()
    }

    /// Makes one attempt to connect, unless the link is connected.
    pub(super) fn open(&self) {
        let mut state = self.state.borrow_mut();
        if state.stream.is_none() {
            state.is_wanted = true;
            self.wake.notify_one();
        }
    }

    /// Connects at once, unless the link is connected, because its node has become the suspect.
    pub(super) fn dial_suspect(&self) {
        self.open();
        self.suspected.notify_waiters();
    }

    /// Queues a frame. [`Link::flush_queue`] writes it. If the frame is too large or the queue is
    /// full, the frame is dropped, except that a short error replaces the reply to a client.
    pub fn send(&self, message: &PeerMessage) {
        let mut state = self.state.borrow_mut();
        if state.closing {
            return;
        }
        let queued = state.queued_bytes();
        if queued == 0 {
            state.stalled_since = Instant::now();
        }

        // The size of an ordinary frame is known only once it is encoded, so it is queued first.
        let start = state.output.buffer.len();
        let large = LargeFrame::of(&self.endpoints, message);
        let size = match &large {
            Some(frame) => frame.size_bytes(),
            None => encode_frame(&self.endpoints, message, &mut state.output.buffer),
        };

        let limits = &self.peers.limits;
        let is_reply = matches!(message.content(), PeerMessage::ForwardReply { .. });
        let queue_bytes = match self.class {
            _ if is_reply => limits.replies_queue_bytes,
            LinkClass::Urgent => limits.urgent_queue_bytes,
            LinkClass::Entries | LinkClass::Snapshot => limits.entries_queue_bytes,
        };
        // The proofs of a key are sent only once, and the connection ends without them.
        let is_proof = matches!(message, PeerMessage::KeyProofs(_));
        let is_full = queued > 0 && queued + size > queue_bytes && !is_proof;
        if !is_full && size <= limits.frame_bytes {
            if let Some(frame) = large {
                state.output.push_large(frame);
            }
            return;
        }

        // The frame doesn't fit, so it is taken back.
        state.output.buffer.truncate(start);
        if is_reply && let Some(shorter) = without_reply(message) {
            // A client waits for this reply, so it is queued even if the queue is full.
            encode_frame(&self.endpoints, &shorter, &mut state.output.buffer);
            return;
        }
        // The router is told of the first loss now, and of all further ones when the queue is
        // empty.
        state.dropped += 1;
        if state.dropped == 1 {
            self.peers.inbox.submit(Input::LinkLost(self.to));
        }
    }

    /// Writes the queued frames at the end of a turn. The task writes what the socket doesn't take.
    pub fn flush_queue(&self) {
        let mut state = self.state.borrow_mut();
        self.flush(&mut state);
        if state.queued_bytes() > 0 || state.broken.is_some() {
            self.wake.notify_one();
        }
    }

    /// Writes queued frames without blocking. An error marks the connection as broken.
    fn flush(&self, state: &mut LinkState) {
        let Some(stream) = state.stream.clone() else { return };
        while state.queued_bytes() > 0 {
            match state.write_to(&stream) {
                Ok(may_continue) => {
                    state.stalled_since = Instant::now();
                    if !may_continue {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => {
                    state.broken = Some(error.to_string());
                    return;
                }
            }
        }

        state.output.pause();
        if state.queued_bytes() == 0 {
            self.idle.notify_one();
            // The router knows only of the first dropped frame.
            let dropped = std::mem::take(&mut state.dropped);
            if dropped > 1 {
                self.peers.inbox.submit(Input::LinkLost(self.to));
            }
        }
    }

    /// Reconnects if the node now has another address.
    pub fn set_address(&self, address: &str) {
        let mut state = self.state.borrow_mut();
        if state.stream.is_some() && state.address != address {
            state.broken = Some(format!("it has moved to {address}"));
            self.wake.notify_one();
        }
    }

    /// Ends a long pause before the next attempt to connect, because the node is back. Otherwise it
    /// could vote with a stale disk before it has received this node's acknowledged indexes, which
    /// would show that.
    pub fn retry_soon(&self) {
        if self.state.borrow().stream.is_none() {
            self.retry.notify_one();
        }
    }

    /// Reconnects if the link is connected to a process instance that has exited or was replaced.
    pub fn leave_run(&self, has_ended: impl Fn(Run) -> bool) {
        let mut state = self.state.borrow_mut();
        if state.stream.is_some() && has_ended(state.run) {
            state.broken = Some("another process has taken its place".to_owned());
            self.wake.notify_one();
        }
    }

    /// Accepts no more frames, and ends the link when the waiting ones are written or lost.
    pub fn close(&self) {
        self.state.borrow_mut().closing = true;
        self.wake.notify_one();
    }

    /// Waits until all queued frames are written or the connection is lost. Returns at once if the
    /// link isn't connected.
    pub async fn wait_flushed(&self) {
        let is_writing = |state: &LinkState| state.stream.is_some() && state.queued_bytes() > 0;
        while is_writing(&self.state.borrow()) {
            self.idle.notified().await;
        }
    }

    /// Connects when there is something to send, and again whenever the connection breaks, until
    /// the link is closed.
    pub async fn run(self: Rc<Self>) {
        let peers = &self.peers;
        let limits = &peers.limits;
        let mut backoff = limits.backoff_min;
        while self.wait_until_needed().await {
            let dialled = peers.dial(&self).await;
            let dialled_at = Instant::now();
            let reason = match dialled {
                Ok((talk, address, run)) => self.use_connection(talk, address, run).await,
                Err(reason) => reason,
            };

            let is_closed = self.reset();
            if is_closed {
                return;
            }
            let subject = format!("no connection to {}", peers.describe(self.to));
            peers.log_rate_limited(subject, log::Level::Info, &reason);

            if peers.is_link_to_suspect(&self) {
                sleep(SUSPECT_PAUSE).await;
                self.open();
                continue;
            }

            // The next frame opens a new connection. A pause could cause an election although the
            // leader lives.
            if dialled_at.elapsed() >= SHORTEST_CONNECTION {
                backoff = limits.backoff_min;
                continue;
            }
            let pause = async {
                sleep(limits.backoff_min).await;
                timeout(backoff - limits.backoff_min, self.retry.notified()).await.ok();
            };
            tokio::select! {
                () = pause => {}
                () = self.suspected.notified() => {}
            }
            backoff = (backoff * 2).min(limits.backoff_max);
        }
    }

    /// Waits until the link is needed. Returns false if the link is closed.
    async fn wait_until_needed(&self) -> bool {
        let is_idle =
            |state: &LinkState| !state.closing && !state.is_wanted && state.queued_bytes() == 0;
        while is_idle(&self.state.borrow()) {
            self.wake.notified().await;
        }
        !self.state.borrow().closing
    }

    /// Uses a connection until it breaks, and returns the reason. It writes the queued frames when
    /// the socket has room, and proves each new node key to the peer.
    async fn use_connection(&self, mut talk: Conversation, address: String, run: Run) -> String {
        let binding = talk.binding().expect("a link has proved the node key");
        let has_tls = talk.has_tls();
        let mut proved_keys = Vec::new();
        let mut changes = self.peers.access.changes();
        // The keys may have changed during the handshake.
        changes.mark_changed();

        let (stream, encryption) = Encryption::split(talk.stream, &mut talk.input);
        let stream = Rc::new(stream);
        self.on_connected(Rc::clone(&stream), encryption, address, run);

        loop {
            let (has_queued, stalled_since) = {
                let mut state = self.state.borrow_mut();
                if let Some(reason) = state.broken.take() {
                    return reason;
                }
                if state.closing && state.queued_bytes() == 0 {
                    return "closed".to_owned();
                }
                (state.queued_bytes() > 0, state.stalled_since)
            };

            // The peer sends nothing on this connection. The socket is read only to notice its end.
            let interest = if has_queued {
                Interest::READABLE | Interest::WRITABLE
            } else {
                Interest::READABLE
            };
            let patience = self.peers.limits.stall_timeout;
            tokio::select! {
                ready = stream.ready(interest) => match ready {
                    Ok(ready) => {
                        if ready.is_readable() && let Some(reason) = end_reason(&stream) {
                            return reason;
                        }
                        self.flush(&mut self.state.borrow_mut());
                        // The socket may take the next piece of a large frame at once. Without this
                        // pause, the whole frame would hold up the event loop.
                        self.peers.sockets.next_poll().await;
                    }
                    Err(error) => return error.to_string(),
                },
                () = self.wake.notified() => {}
                _ = changes.changed() => {
                    if let Err(reason) = self.renew_proofs(binding, has_tls, &mut proved_keys) {
                        return reason.to_owned();
                    }
                }
                () = sleep_until(stalled_since + patience), if has_queued => {
                    // The event loop also writes, and may have made progress during the sleep.
                    if self.state.borrow().stalled_since == stalled_since {
                        return format!("it has accepted no data for {patience:?}");
                    }
                }
            }
        }
    }

    /// Takes a new connection into use, and writes the frames that have waited for it.
    fn on_connected(
        &self,
        stream: Rc<TcpStream>,
        encryption: Encryption,
        address: String,
        run: Run,
    ) {
        // This tells the operator that a node is reachable, after the log may have said that it
        // isn't. One line for all classes is enough.
        let level = match self.class {
            LinkClass::Urgent => log::Level::Info,
            _ => log::Level::Debug,
        };
        log::log!(level, "connected to {} at {address}", self.peers.describe(self.to));

        let mut state = self.state.borrow_mut();
        state.stream = Some(stream);
        state.encryption = encryption;
        state.address = address;
        state.run = run;
        state.stalled_since = Instant::now();
        self.flush(&mut state);
    }

    /// Proves the node keys to the peer if they have changed. Fails if the connection can't meet what
    /// the cluster now requires.
    fn renew_proofs(
        &self,
        binding: Binding,
        has_tls: bool,
        proved_keys: &mut Vec<NodeKey>,
    ) -> Result<(), &'static str> {
        let ring = self.peers.access.ring();
        if !has_tls && self.peers.access.requires_tls() {
            return Err("the cluster now requires TLS");
        }

        if *proved_keys != ring.keys {
            self.send(&PeerMessage::KeyProofs(binding.prove(Side::Dialer, &ring)));
        }
        let has_retired_key = ring.keys.len() < proved_keys.len();
        if has_retired_key {
            self.peers.forget_probed_addresses();
        }
        *proved_keys = ring.keys;
        Ok(())
    }

    /// Drops the queued frames and tells the router. Returns whether the link is closed.
    fn reset(&self) -> bool {
        let mut state = self.state.borrow_mut();
        *state = LinkState::new(state.closing);
        self.idle.notify_one();
        if !state.closing {
            self.peers.inbox.submit(Input::LinkLost(self.to));
        }
        state.closing
    }
}

/// Returns why the connection has ended, or `None` if it is open. The other node never sends
/// anything on it after the handshake.
fn end_reason(stream: &TcpStream) -> Option<String> {
    match stream.try_read(&mut [0]) {
        Ok(0) => Some("it closed the connection".to_owned()),
        Ok(_) => Some("it sent data on a connection that is only for receiving".to_owned()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
        Err(error) => Some(error.to_string()),
    }
}

/// Replaces a reply that is too large with an error, so that the client gets an answer at all. The
/// error says that the outcome is unknown, because a batch may have written something.
fn without_reply(message: &PeerMessage) -> Option<PeerMessage> {
    let mut shorter = message.clone();
    let PeerMessage::ForwardReply { answer, .. } = shorter.content_mut() else { return None };
    answer.reply = Reply::Error(ErrorKind::Unknown, TOO_LARGE_TO_SEND.to_owned());
    Some(shorter)
}
