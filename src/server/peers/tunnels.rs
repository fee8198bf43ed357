//! The sockets of the tunnels between shards.
//!
//! A tunnel uses the port, the TLS and the key exchange of all nodes. But shards share no node key, so
//! each side signs the *binding*, the secret of this one connection, with the keys of its shard. It
//! checks the other side's signatures against the map.
//!
//! These keys follow from the shard's node key, and the map has only their public halves. An old
//! node key is retired only when all shards have the new one.
//!
//! A node whose map lacks the caller's shard answers with a *dismissal*: a refusal that carries its
//! signed view of that shard. From it, a shard can learn that it is no longer a part of the
//! cluster.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ring::signature::{ED25519, UnparsedPublicKey};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::auth::handshake::{Conversation, aside, denied, out_of_turn};
use super::sockets::{Received, Socket, SocketState};
use super::{Peers, dial};
use crate::replica::group::{Input, Tunnel, TunnelEnd};
use crate::replica::lifecycle::unlinked_shards::{Links, UnlinkedShards};
use crate::replica::peer::{Hello, Intent, LinkClass, Side, Step, decode_tunnel, encode_tunnel};
use crate::request::shards::{ShardId, ShardState, WitnessView};
use crate::request::warnings::Warning;
use crate::server::system::platform;
use crate::util::address;
use crate::util::encoding::Wire;

/// The maximum number of tunnels of a node.
const MAX_TUNNELS: usize = 1024;

/// The space for each read. A tunnel reads once for each turn, because the inbox has no limit.
const READ_BYTES: usize = 128 << 10;

/// Bytes that a tunnel writes before other sockets are served.
const WRITE_BYTES: usize = 1 << 20;

/// The time between two checks of a tunnel's key, and for its last replies once that is retired.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const UNKNOWN_SHARD: &str = "the shards don't know each other's keys: see `cachecli shards`";

/// The frames that wait for a socket.
#[derive(Default)]
struct TunnelOutput {
    bytes: RefCell<Vec<u8>>,
    /// The token of the socket, once the handshake is complete.
    token: Cell<Option<usize>>,
    closed: Notify,
}

/// All tunnels of a node.
#[derive(Default)]
pub struct Tunnels {
    shard_state: RefCell<Arc<ShardState>>,
    outputs: RefCell<BTreeMap<u64, Rc<TunnelOutput>>>,
    accepted: Cell<u64>,
    unlinked_shards: RefCell<UnlinkedShards>,
}

impl Tunnels {
    fn keys_of(&self, shard: ShardId) -> Vec<Bytes> {
        self.shard_state.borrow().map.get(shard).map(|shard| shard.keys.clone()).unwrap_or_default()
    }
}

/// Notes that a node opens a tunnel, whether it will be admitted or not.
pub fn note_call(peers: &Peers, hello: &Hello, source: IpAddr) {
    let Some(caller) = hello.sender.cluster else { return };
    let address = address::with_host(&hello.sender.client_address, source);

    let shard_state = peers.tunnels.shard_state.borrow();
    let links = Links { cluster: peers.access.ring().cluster, shard_state: &shard_state };
    peers.tunnels.unlinked_shards.borrow_mut().note(platform::now().time, links, caller.0, address);
}

/// The warnings about shards that call this node, although they aren't linked with its cluster.
pub fn warnings(peers: &Peers) -> Vec<Warning> {
    peers.tunnels.unlinked_shards.borrow().warnings(platform::now().time)
}

/// Carries out the effects of a turn. `shard_state` is the state of this node's shard after that
/// turn.
pub fn dispatch(
    peers: &Rc<Peers>,
    shard_state: Option<&Arc<ShardState>>,
    events: Vec<(u64, Tunnel)>,
) {
    if let Some(shard_state) = shard_state
        && !Arc::ptr_eq(shard_state, &peers.tunnels.shard_state.borrow())
    {
        peers.tunnels.shard_state.replace(Arc::clone(shard_state));
        let links = Links { cluster: peers.access.ring().cluster, shard_state };
        peers.tunnels.unlinked_shards.borrow_mut().on_map(links);
    }

    let mut outputs = peers.tunnels.outputs.borrow_mut();
    for (id, event) in events {
        if let Tunnel::Open(shard, address) = event {
            let output = Rc::clone(outputs.entry(id).or_default());
            spawn_local(run_outgoing(Rc::clone(peers), id, output, shard, address));
            continue;
        }

        let Some(output) = outputs.get(&id).cloned() else { continue };
        let bytes = &mut output.bytes.borrow_mut();
        if event == Tunnel::Closed || bytes.len() > peers.limits.replies_queue_bytes {
            outputs.remove(&id);
            output.closed.notify_one();
            continue;
        }

        encode_tunnel(&event, peers.limits.frame_bytes, bytes);
        if let Some(token) = output.token.get() {
            peers.sockets.wake(token);
        }
    }
}

/// Opens a tunnel to a node of another shard, and serves it until it closes.
async fn run_outgoing(
    peers: Rc<Peers>,
    id: u64,
    output: Rc<TunnelOutput>,
    shard: ShardId,
    address: String,
) {
    let work = async {
        let (talk, keys) = connect(&peers, id, shard, &address).await?;
        carry(&peers, id, &output, talk, shard, keys).await
    };
    if let Err(error) = until_closed(&peers, id, &output, work).await {
        let subject = format!("no tunnel to {}", address.escape_debug());
        peers.log_rate_limited(subject, log::Level::Info, &error.to_string());
    }
}

/// Does the work of a tunnel until either side ends it, and then tells the router.
async fn until_closed(
    peers: &Peers,
    id: u64,
    output: &TunnelOutput,
    work: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let result = tokio::select! {
        () = output.closed.notified() => Ok(()),
        result = work => result,
    };
    peers.tunnels.outputs.borrow_mut().remove(&id);
    submit(peers, id, Tunnel::Closed);
    result
}

fn submit(peers: &Peers, id: u64, event: Tunnel) {
    peers.inbox.submit(Input::Tunnel(id, Box::new(event)));
}

/// Opens a tunnel, and tells the router that it is connected. Returns it with the keys that the
/// receiving node has proved. If that node answers with a dismissal, this fails, but first gives
/// the router the view in it, provided that its signature is valid.
async fn connect(
    peers: &Peers,
    id: u64,
    shard: ShardId,
    address: &str,
) -> io::Result<(Conversation, Vec<Bytes>)> {
    let hello = peers.hello(LinkClass::Entries, None);
    let patience = peers.patience(peers.limits.dial_timeout);
    let mut talk = dial::open(address, &hello, Intent::Tunnel, &peers.access, patience).await?.talk;

    let binding = talk.binding()?;
    // The id of a shard is that of its Raft cluster. The dialling shard comes first.
    let shards = [peers.access.ring().cluster, shard];
    talk.send(Step::Signatures(sign(peers, &binding.to_sign(Side::Dialer, shards)))).await?;

    let text = binding.to_sign(Side::Acceptor, shards);
    let (mut talk, last) = talk.receive_last().await?;
    match last {
        Step::Signatures(signatures) => {
            let keys = verify(peers, shard, text, signatures).await?;
            if keys.is_empty() {
                return talk.fail(UNKNOWN_SHARD).await;
            }
            submit(peers, id, Tunnel::Connected { has_tls: talk.has_tls() });
            Ok((talk, keys))
        }
        Step::Dismissal(encoded, signatures) => {
            let text = [&text[..], &encoded].concat();
            let keys = verify(peers, shard, text, signatures).await?;
            if !keys.is_empty()
                && let Ok(view) = WitnessView::decode_all(encoded)
            {
                submit(peers, id, Tunnel::Dismissed(view));
            }
            Err(denied(UNKNOWN_SHARD))
        }
        _ => Err(out_of_turn()),
    }
}

/// Ends the handshake with a sending node. Returns the connection with the sender's shard, and the
/// keys that it has proved. A shard that isn't in the map gets a dismissal without any check,
/// because the map has no keys for it.
pub async fn admit(
    mut talk: Conversation,
    hello: &Hello,
    peers: &Peers,
) -> io::Result<(Conversation, (ShardId, Vec<Bytes>))> {
    let sender = hello.sender.cluster.map_or(0, |cluster| cluster.0);
    let binding = talk.binding()?;
    let shards = [sender, peers.access.ring().cluster];
    let own_text = binding.to_sign(Side::Acceptor, shards);
    let Step::Signatures(signatures) = talk.receive().await? else { return Err(out_of_turn()) };

    if let Some(view) = dismissal_of(peers, sender) {
        let encoded = view.encoded();
        let signatures = sign(peers, &[&own_text[..], &encoded].concat());
        talk.send(Step::Dismissal(encoded.into(), signatures)).await?;
        return Err(denied(UNKNOWN_SHARD));
    }

    let keys = verify(peers, sender, binding.to_sign(Side::Dialer, shards), signatures).await?;
    if keys.is_empty() {
        return talk.fail(UNKNOWN_SHARD).await;
    }

    let mut talk = talk.seal().await?;
    if peers.tunnels.outputs.borrow().len() >= MAX_TUNNELS {
        return talk.fail("it has too many tunnels").await;
    }

    talk.send(Step::Signatures(sign(peers, &own_text))).await?;
    Ok((talk, (sender, keys)))
}

/// Returns this shard's view of a sending shard that isn't in the map. A restored copy reports
/// none.
fn dismissal_of(peers: &Peers, sender: ShardId) -> Option<WitnessView> {
    let own = peers.tunnels.shard_state.borrow();
    let may_report = own.id == peers.access.ring().cluster && own.is_listed();
    let is_stranger = own.map.get(sender).is_none();
    (may_report && is_stranger).then(|| own.view_of(sender))
}

/// Serves a sending node that was admitted.
pub async fn serve(
    talk: Conversation,
    (shard, keys): (ShardId, Vec<Bytes>),
    hello: &Hello,
    peers: &Rc<Peers>,
) -> io::Result<()> {
    peers.tunnels.accepted.update(|count| count + 1);
    let id = TunnelEnd::Host.number(peers.tunnels.accepted.get());
    let output = Rc::clone(peers.tunnels.outputs.borrow_mut().entry(id).or_default());

    submit(peers, id, Tunnel::Open(shard, String::new()));
    submit(peers, id, Tunnel::Reads(hello.sender.program.reads));
    until_closed(peers, id, &output, carry(peers, id, &output, talk, shard, keys)).await
}

/// Signs a text with each key of this shard.
fn sign(peers: &Peers, text: &[u8]) -> Vec<Bytes> {
    let keys = peers.access.ring().keys;
    keys.iter().map(|key| key.signer().sign(text).as_ref().to_vec().into()).collect()
}

/// Returns those keys of a shard in the map with which a text is signed.
async fn verify(
    peers: &Peers,
    shard: ShardId,
    text: Vec<u8>,
    signatures: Vec<Bytes>,
) -> io::Result<Vec<Bytes>> {
    let known = peers.tunnels.keys_of(shard).into_iter();
    let has_signed = move |key: &Bytes| {
        let key = UnparsedPublicKey::new(&ED25519, key);
        signatures.iter().take(2).any(|signature| key.verify(&text, signature).is_ok())
    };
    aside(async { Ok(Vec::from_iter(known.filter(has_signed))) }).await
}

/// Lets the event loop read and write the tunnel's frames, and waits until it ends. It is ended
/// once the map has none of these keys for the other shard, or it lacks TLS that is now required.
async fn carry(
    peers: &Rc<Peers>,
    id: u64,
    output: &Rc<TunnelOutput>,
    talk: Conversation,
    shard: ShardId,
    keys: Vec<Bytes>,
) -> io::Result<()> {
    let has_tls = talk.has_tls();
    let mut input = talk.input;
    let socket = Socket::new(talk.stream, &mut input)?;
    let mut carrier = Carrier {
        peers: Rc::clone(peers),
        id,
        input,
        output: Rc::clone(output),
        sending: Bytes::new(),
    };
    let registration = peers.sockets.add(socket, move |socket| carrier.write_and_read(socket))?;
    output.token.set(Some(registration.token));

    let check = async {
        while peers.tunnels.keys_of(shard).iter().any(|key| keys.contains(key))
            && (has_tls || !peers.access.requires_tls())
        {
            sleep(CHECK_INTERVAL).await;
        }
        // The requests in flight get one more interval for their replies.
        submit(peers, id, Tunnel::Leaving);
        sleep(CHECK_INTERVAL).await;
        Err(denied("it lacks the key or the TLS that is now required"))
    };
    tokio::select! {
        result = registration.ended() => result,
        result = check => result,
    }
}

/// Moves the frames of one tunnel between its socket and the router.
struct Carrier {
    peers: Rc<Peers>,
    id: u64,
    input: BytesMut,
    output: Rc<TunnelOutput>,
    /// Frames that were taken from `output` and aren't written yet.
    sending: Bytes,
}

impl Carrier {
    fn write_and_read(&mut self, socket: &mut Socket) -> io::Result<SocketState> {
        // The router may have closed the tunnel, and its task may not have run since.
        if !self.peers.tunnels.outputs.borrow().contains_key(&self.id) {
            return Ok(SocketState::Ended);
        }
        let has_more_to_write = self.write(socket)?;

        if socket.is_readable() {
            self.input.reserve(READ_BYTES);
        }
        let received = socket.read(&mut self.input, READ_BYTES)?;
        let has_received = received != Received::Nothing;
        if has_received || !self.input.is_empty() {
            self.decode(has_received)?;
        }

        Ok(match received {
            Received::End => SocketState::Ended,
            _ if has_more_to_write || socket.is_readable() => SocketState::Pauses,
            _ => SocketState::Waits,
        })
    }

    /// Writes waiting frames. Returns whether the socket has room for more of them.
    fn write(&mut self, socket: &mut Socket) -> io::Result<bool> {
        if self.sending.is_empty() {
            self.sending = self.output.bytes.take().into();
        }
        let part = &self.sending[..self.sending.len().min(WRITE_BYTES)];
        let count = socket.write(part)?;
        let has_room = count == part.len();
        self.sending.advance(count);

        if self.sending.is_empty() {
            // This frees the memory of the frames.
            self.sending = Bytes::new();
        }
        Ok(has_room && !(self.sending.is_empty() && self.output.bytes.borrow().is_empty()))
    }

    /// Passes all complete frames to the inbox.
    fn decode(&mut self, has_received: bool) -> io::Result<()> {
        let limit = self.peers.limits.frame_bytes;
        while let Some(event) = decode_tunnel(&mut self.input, limit).map_err(io::Error::other)? {
            submit(&self.peers, self.id, event);
        }

        if has_received && self.input.len() > READ_BYTES {
            // A large frame is a sign of life too.
            submit(&self.peers, self.id, Tunnel::Alive);
        } else if self.input.is_empty() && self.input.try_reclaim(8 * READ_BYTES) {
            // This frees a buffer that a large frame has grown.
            self.input = BytesMut::new();
        }
        Ok(())
    }
}
