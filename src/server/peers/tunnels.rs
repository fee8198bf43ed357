//! The sockets of the tunnels between shards.
//!
//! A tunnel uses the port, the TLS and the key exchange of all nodes. But shards share no node key, so
//! each side signs the binding with the keys of its shard, and checks the other's against the map.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ring::signature::{ED25519, UnparsedPublicKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::{Peers, dial};
use crate::format::Format;
use crate::group::{Input, Tunnel};
use crate::protocol::peer::{Hello, Intent, LinkClass, Side, Step, decode_tunnel, encode_tunnel};
use crate::request::shards::{ShardId, Standing};
use crate::server::peer_auth::handshake::{Conversation, aside, denied, out_of_turn};

/// The maximum number of tunnels of a node.
const MAX_TUNNELS: usize = 1024;

/// The space for each read. A tunnel reads once for each turn, because the inbox has no limit.
const READ_BYTES: usize = 128 << 10;

/// The time between two checks of a tunnel's key, and for its last replies once that is retired.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const UNKNOWN_SHARD: &str = "the shards don't know each other's keys: see `cachecli shards`";

/// The frames that wait for a socket.
#[derive(Default)]
struct Output {
    bytes: RefCell<Vec<u8>>,
    filled: Notify,
    closed: Notify,
    /// Whether the other side is a guest whose program doesn't know [`Tunnel::Paused`].
    is_old_guest: Cell<bool>,
}

/// All tunnels of a node.
#[derive(Default)]
pub struct Tunnels {
    standing: RefCell<Arc<Standing>>,
    outputs: RefCell<BTreeMap<u64, Rc<Output>>>,
    accepted: Cell<u64>,
}

impl Tunnels {
    fn keys_of(&self, shard: ShardId) -> Vec<Bytes> {
        self.standing.borrow().map.get(shard).map(|it| it.keys.clone()).unwrap_or_default()
    }
}

/// Carries out the effects of a turn, after which the node has this standing.
pub fn dispatch(peers: &Rc<Peers>, standing: Option<&Arc<Standing>>, events: Vec<(u64, Tunnel)>) {
    standing.inspect(|&it| peers.tunnels.standing.borrow_mut().clone_from(it));
    let mut outputs = peers.tunnels.outputs.borrow_mut();
    for (id, event) in events {
        if let Tunnel::Open(shard, address) = event {
            let (output, peers) = (Rc::clone(outputs.entry(id).or_default()), Rc::clone(peers));
            spawn_local(async move {
                let work = async {
                    let (talk, keys) = connect(&peers, shard, &address).await?;
                    carry(&peers, id, &output, talk, (shard, keys)).await
                };
                if let Err(error) = until_closed(&peers, id, &output, work).await {
                    let subject = format!("no tunnel to {}", address.escape_debug());
                    peers.log_rate_limited(subject, log::Level::Info, &error.to_string());
                }
            });
        } else if let Some(output) = outputs.get(&id).cloned() {
            let bytes = &mut output.bytes.borrow_mut();
            if event == Tunnel::Closed || bytes.len() > peers.limits.replies_queue_bytes {
                outputs.remove(&id);
                output.closed.notify_one();
            } else if let (Tunnel::Paused(ticket), true) = (&event, output.is_old_guest.get()) {
                peers.inbox.submit(Input::Tunnel(id, Box::new(Tunnel::Resume(*ticket))));
            } else {
                encode_tunnel(&event, peers.limits.frame_bytes, bytes);
                output.filled.notify_one();
            }
        }
    }
}

/// Does the work of a tunnel until either side ends it, and then tells the replica.
async fn until_closed(
    peers: &Peers,
    id: u64,
    output: &Output,
    work: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let result = tokio::select! {
        () = output.closed.notified() => Ok(()),
        result = work => result,
    };
    peers.tunnels.outputs.borrow_mut().remove(&id);
    peers.inbox.submit(Input::Tunnel(id, Box::new(Tunnel::Closed)));
    result
}

async fn connect(
    peers: &Peers,
    shard: ShardId,
    address: &str,
) -> io::Result<(Conversation, Vec<Bytes>)> {
    let (hello, patience) = (peers.hello(LinkClass::Entries, None), peers.limits.dial_timeout);
    let mut talk = dial::open(address, &hello, Intent::Tunnel, &peers.access, patience).await?.talk;
    let shards = [peers.access.ring().cluster, shard];
    sign(&mut talk, peers, Side::Dialer, shards).await?;
    verify(&mut talk, peers, Side::Acceptor, shards).await.map(|keys| (talk, keys))
}

/// Ends the handshake of a guest. Returns its shard, and the keys that it has proved.
pub async fn admit(
    talk: &mut Conversation,
    hello: &Hello,
    peers: &Peers,
) -> io::Result<(ShardId, Vec<Bytes>)> {
    let shards = [hello.sender.cluster.map_or(0, |it| it.0), peers.access.ring().cluster];
    let keys = verify(talk, peers, Side::Dialer, shards).await?;
    if peers.tunnels.outputs.borrow().len() >= MAX_TUNNELS {
        return talk.fail("it has too many tunnels").await;
    }
    sign(talk, peers, Side::Acceptor, shards).await.map(|()| (shards[0], keys))
}

/// Serves a guest that was admitted.
pub async fn serve(
    talk: Conversation,
    guest: (ShardId, Vec<Bytes>),
    hello: &Hello,
    peers: &Peers,
) -> io::Result<()> {
    peers.tunnels.accepted.update(|count| count + 1);
    let id = 2 * peers.tunnels.accepted.get() + 1;
    let output = Rc::clone(peers.tunnels.outputs.borrow_mut().entry(id).or_default());
    output.is_old_guest.set(hello.sender.program.reads <= Format::V3);
    peers.inbox.submit(Input::Tunnel(id, Box::new(Tunnel::Open(guest.0, String::new()))));
    until_closed(peers, id, &output, carry(peers, id, &output, talk, guest)).await
}

async fn sign(
    talk: &mut Conversation,
    peers: &Peers,
    side: Side,
    shards: [ShardId; 2],
) -> io::Result<()> {
    let (text, keys) = (talk.channel()?.binding.to_sign(side, shards), peers.access.ring().keys);
    let all = keys.iter().map(|key| key.signer().sign(&text).as_ref().to_vec().into());
    talk.send(Step::Signatures(all.collect())).await
}

/// Returns the keys in the map with which the other side has signed. There is at least one.
async fn verify(
    talk: &mut Conversation,
    peers: &Peers,
    side: Side,
    shards: [ShardId; 2],
) -> io::Result<Vec<Bytes>> {
    let Step::Signatures(all) = talk.receive().await? else { return Err(out_of_turn()) };
    let text = talk.channel()?.binding.to_sign(side, shards);
    let known = peers.tunnels.keys_of(shards[side as usize]).into_iter();
    let has_signed = move |key: &Bytes| {
        all.iter().take(2).any(|it| UnparsedPublicKey::new(&ED25519, key).verify(&text, it).is_ok())
    };
    let keys = aside(async { Ok(Vec::from_iter(known.filter(has_signed))) }).await?;
    if keys.is_empty() { talk.fail(UNKNOWN_SHARD).await } else { Ok(keys) }
}

/// Reads and writes frames, for as long as the other shard has one of these keys.
async fn carry(
    peers: &Peers,
    id: u64,
    output: &Output,
    talk: Conversation,
    (shard, keys): (ShardId, Vec<Bytes>),
) -> io::Result<()> {
    let (has_tls, submit) =
        (talk.has_tls(), |it| peers.inbox.submit(Input::Tunnel(id, Box::new(it))));
    let ((mut reader, mut writer), mut input) = (tokio::io::split(talk.stream), talk.input);
    let read = async {
        loop {
            let limit = peers.limits.frame_bytes;
            while let Some(event) = decode_tunnel(&mut input, limit).map_err(io::Error::other)? {
                submit(event);
            }
            if input.len() > READ_BYTES {
                // A large frame is a sign of life too.
                submit(Tunnel::Alive);
            } else if input.is_empty() && input.try_reclaim(8 * READ_BYTES) {
                input = Default::default();
            }
            if peers.inbox.needs_turn() {
                peers.inbox.next_turn().await;
            }
            input.reserve(READ_BYTES);
            if reader.read_buf(&mut input).await? == 0 {
                return Ok(());
            }
        }
    };
    let write = async {
        loop {
            output.filled.notified().await;
            writer.write_all(&output.bytes.take()).await?;
            writer.flush().await?;
        }
    };
    let check = async {
        while peers.tunnels.keys_of(shard).iter().any(|key| keys.contains(key))
            && (has_tls || !peers.access.users().requires_tls)
        {
            sleep(CHECK_INTERVAL).await;
        }
        submit(Tunnel::Leaving);
        sleep(CHECK_INTERVAL).await;
        Err(denied("it lacks the key or the TLS that is now required"))
    };
    tokio::select! {
        result = read => result,
        result = write => result,
        result = check => result,
    }
}
