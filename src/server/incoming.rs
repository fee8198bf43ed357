//! Receives the messages of other nodes.
//!
//! A connection has to begin with a hello: which node it belongs to, and which node it is meant
//! for. If that is right, its messages go to the replica. If not, or if a message can't be decoded,
//! the connection is closed and the log says why.
//!
//! Connections without a hello have a limit of their own. Otherwise, strangers that connect and
//! stay silent could keep the members out. The bytes of incomplete frames are limited for all
//! connections together, because many connections with one large frame each could fill the memory.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_util::codec::{Decoder, FramedRead};

use super::dial::configure_socket;
use super::listen;
use super::peers::Peers;
use crate::format::{Format, Program};
use crate::group::{Input, PeerMessage};
use crate::protocol::peer::{
    Endpoints, FRAME_HEAD_BYTES, Hello, PeerError, Refusal, Welcome, decode_frame,
};
use crate::raft::NodeId;

/// Minimum space in the buffer for each read from the socket.
const READ_BYTES: usize = 64 << 10;

/// A connection that has delivered this many bytes waits for the next turn.
const TURN_BYTES: usize = 256 << 10;

/// Accepts connections of other nodes. This never ends.
pub async fn accept(listener: TcpListener, peers: Rc<Peers>) {
    let permits = Arc::new(Semaphore::new(peers.limits.incoming_connections));
    // Connections that haven't sent a hello yet, the oldest first. A connection closes when its
    // sender is dropped. Those that have sent one are removed at the next accept.
    let mut unidentified: VecDeque<oneshot::Sender<()>> = VecDeque::new();
    let serve = |stream, source: SocketAddr| {
        unidentified.retain(|connection| !connection.is_closed());
        if unidentified.len() >= peers.limits.unidentified_connections {
            unidentified.pop_front();
        }
        let (connection, displaced) = oneshot::channel();
        unidentified.push_back(connection);
        let (peers, permits) = (Rc::clone(&peers), Arc::clone(&permits));
        tokio::task::spawn_local(serve(stream, source.ip(), peers, permits, displaced));
    };
    listen::accept(listener, serve).await;
}

async fn serve(
    stream: TcpStream,
    source: IpAddr,
    peers: Rc<Peers>,
    permits: Arc<Semaphore>,
    displaced: oneshot::Receiver<()>,
) {
    if let Err(error) = exchange(stream, source, &peers, permits, displaced).await {
        let level = match error {
            LinkError::Io(_) => log::Level::Debug,
            _ => log::Level::Warn,
        };
        let subject = format!("closed a connection from {source} to the port for nodes");
        peers.log_rate_limited(subject, level, &error.to_string());
    }
}

async fn exchange(
    stream: TcpStream,
    source: IpAddr,
    peers: &Rc<Peers>,
    permits: Arc<Semaphore>,
    displaced: oneshot::Receiver<()>,
) -> Result<(), LinkError> {
    configure_socket(&stream, peers.limits.stall_timeout)?;
    let (input, mut output) = stream.into_split();
    let mut frames = FramedRead::with_capacity(input, LinkDecoder::new(peers), READ_BYTES);
    let accepted = tokio::select! {
        accepted = shake_hands(&mut frames, &mut output, peers, permits) => accepted?,
        _ = displaced => return Err(LinkError::Displaced),
    };
    let Some((hello, _permit)) = accepted else { return Ok(()) };
    let close_requested = peers.register_incoming(&hello, source);
    let ended = tokio::select! {
        ended = receive(&mut frames, hello.sender.node, peers) => ended,
        () = close_requested.notified() => Ok(()),
    };
    peers.unregister_incoming(&hello, &close_requested);
    ended
}

/// Reads the hello and replies to it. Returns `None` if no messages will follow, because the
/// connection was only a probe or has closed.
async fn shake_hands(
    frames: &mut FramedRead<OwnedReadHalf, LinkDecoder>,
    output: &mut OwnedWriteHalf,
    peers: &Peers,
    permits: Arc<Semaphore>,
) -> Result<Option<(Hello, OwnedSemaphorePermit)>, LinkError> {
    let hello = match timeout(peers.limits.hello_timeout, frames.next()).await {
        Err(_) => return Err(LinkError::Unidentified),
        Ok(None) => return Ok(None),
        Ok(Some(Ok(Item::Hello(hello)))) => hello,
        Ok(Some(Ok(Item::Message(_)))) => unreachable!("the decoder expects a hello first"),
        Ok(Some(Err(error))) => {
            if let LinkError::Peer(PeerError::OtherVersion(_)) = error {
                send_welcome(output, peers, &Welcome::Refused(Refusal::UnknownVersion)).await?;
            }
            return Err(error);
        }
    };
    let checked = peers.check_hello(&hello);
    let mut own = peers.own();
    if hello.sender.program.reads == Format::V1 {
        // Version 0.1 understands only a welcome in its own form.
        own.program = Program::first();
    }
    let refusal = match (checked, permits.try_acquire_owned()) {
        (Ok(Some(endpoints)), Ok(permit)) => {
            send_welcome(output, peers, &Welcome::Accepted(own)).await?;
            frames.decoder_mut().endpoints = Some(endpoints);
            return Ok(Some((hello, permit)));
        }
        (Ok(Some(_)), Err(_)) => Refusal::TooMany,
        (Ok(None), _) => {
            send_welcome(output, peers, &Welcome::Accepted(own)).await?;
            peers.note_claim(&hello);
            return Ok(None);
        }
        (Err(refusal), _) => refusal,
    };
    send_welcome(output, peers, &Welcome::Refused(refusal)).await?;
    peers.note_claim(&hello);
    Err(LinkError::Refused(
        hello.sender.name.escape_debug().to_string(),
        explain(&hello, refusal, peers),
    ))
}

async fn send_welcome(
    output: &mut OwnedWriteHalf,
    peers: &Peers,
    welcome: &Welcome,
) -> io::Result<()> {
    let bytes = welcome.encode();
    timeout(peers.limits.hello_timeout, output.write_all(&bytes)).await?
}

async fn receive(
    frames: &mut FramedRead<OwnedReadHalf, LinkDecoder>,
    from: NodeId,
    peers: &Peers,
) -> Result<(), LinkError> {
    while let Some(item) = frames.next().await {
        let Item::Message(message) = item? else {
            unreachable!("the decoder expects only one hello")
        };
        peers.inbox.submit(Input::Peer { from, message });
        // The inbox has no limit, so this waits until the next turn has emptied it.
        if frames.decoder().bytes_this_turn >= TURN_BYTES {
            frames.decoder_mut().bytes_this_turn = 0;
            peers.inbox.next_turn().await;
        }
    }
    Ok(())
}

/// Why this node closes a connection.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("it didn't say in time which node it belongs to")]
    Unidentified,
    #[error("it hasn't said which node it belongs to, and too many others haven't either")]
    Displaced,
    #[error("the incomplete messages of all nodes together exceed {0} bytes")]
    PartialFrames(usize),
    #[error("refused node {0}: {1}")]
    Refused(String, String),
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
        (Refusal::WrongAddressee(_), _, Some(to)) => format!(
            "it expects {} at this address. If that node has moved, start it again, so that it \
             tells the others its address",
            peers.describe(to)
        ),
        (refusal, ..) => refusal.to_string(),
    }
}

/// A part of what a connection carries: first a hello, then messages.
enum Item {
    Hello(Hello),
    Message(PeerMessage),
}

/// Decodes the hello, and then the messages between the two endpoints.
struct LinkDecoder {
    endpoints: Option<Endpoints>,
    peers: Rc<Peers>,
    /// Bytes of messages that were decoded since the connection last waited for a turn.
    bytes_this_turn: usize,
    /// This connection's share of the bytes of all incomplete frames.
    partial_frame_bytes: usize,
}

impl LinkDecoder {
    fn new(peers: &Rc<Peers>) -> Self {
        Self {
            endpoints: None,
            peers: Rc::clone(peers),
            bytes_this_turn: 0,
            partial_frame_bytes: 0,
        }
    }

    /// Updates the share of this connection, which now holds `now` bytes of an incomplete frame.
    fn count(&mut self, now: usize) -> Result<(), LinkError> {
        let before = std::mem::replace(&mut self.partial_frame_bytes, now);
        let total = self.peers.partial_frame_bytes.get() + now - before;
        self.peers.partial_frame_bytes.set(total);
        let limit = self.peers.limits.partial_frames_total_bytes;
        if total > limit && now > before && now > READ_BYTES {
            return Err(LinkError::PartialFrames(limit));
        }
        Ok(())
    }
}

impl Drop for LinkDecoder {
    fn drop(&mut self) {
        // This can't fail, because only a growing share can exceed the limit.
        let _ = self.count(0);
    }
}

impl Decoder for LinkDecoder {
    type Item = Item;
    type Error = LinkError;

    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Item>, LinkError> {
        let Some(endpoints) = &self.endpoints else {
            return Ok(Hello::decode(input)?.map(Item::Hello));
        };
        let before = input.len();
        let message = decode_frame(endpoints, self.peers.limits.frame_bytes, input)?;
        self.bytes_this_turn += before - input.len();
        self.count(input.len())?;
        if message.is_none() && before >= FRAME_HEAD_BYTES {
            // The frame is incomplete. Its declared size is not trusted: memory grows only as bytes
            // arrive.
            input.reserve(READ_BYTES);
        }
        Ok(message.map(Item::Message))
    }
}
