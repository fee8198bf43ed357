//! The handshake of a connection that this node has accepted: it finds out whether the other node
//! may connect, and serves requests to join and deliveries of the node key.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use super::access::Access;
use super::enrol;
use super::handshake::{Conversation, Stream, aside, denied, out_of_turn, within};
use crate::acl::exposure::DENIED;
use crate::protocol::{Protocol, Recognition, http, recognise};
use crate::replica::peer::{
    Hello, Intent, NOT_FOR_CLIENTS, PeerError, Proof, Refusal, Side, Step, Welcome,
};
pub use crate::request::released::{NO_COMMON_KEY, NOT_A_MEMBER};
use crate::request::{Reply, Request};
use crate::server::peers::Peers;
use crate::server::peers::hooks::ProvedCaller;
use crate::tls;
use crate::util::address;
use crate::util::format::Format;

/// A new key is confirmed only after this time, in which this node's links prove it to the other
/// members. A link whose proof comes after the old key is dropped has to connect again.
const PROVING_TIME: Duration = Duration::from_millis(100);

/// The reason why a new node refuses a link that is meant for an earlier node at its address.
pub(crate) const IN_PLACE_OF_MEMBER: &str =
    "a new node has the address of a member, as after the loss of a disk, and hasn't joined yet";

const NEEDS_SECRET_KEY: &str = "the provisional node key of format 1 is no secret, so it doesn't get \
                                past a password or --tls-client-ca: start the nodes without \
                                these until all have run with this version";

const IS_RESTORED: &str =
    "the node waits to bootstrap a cluster from restored data: see its status";

const NEEDS_TLS: &str = "the cluster requires TLS between nodes: check --tls-cert, --tls-key and \
                         --tls-ca";

/// Reads the hello of a connection, after a TLS handshake if its `first` byte begins one.
pub async fn greet(
    socket: TcpStream,
    first: u8,
    peers: &Peers,
) -> io::Result<(Conversation, Hello)> {
    let patience = peers.patience(peers.limits.hello_timeout);
    let stream = match peers.access.tls.as_ref().and_then(|tls| tls.accept_nodes()) {
        Some(config) if first == tls::FIRST_BYTE => {
            let accepted = within(patience, aside(TlsAcceptor::from(config).accept(socket))).await;
            let explain = |error| denied(format!("TLS failed: {}", tls::explain(&error)));
            Stream::Right(Box::new(accepted.map_err(explain)?.into()))
        }
        // This node has no certificate. A caller with one always tries TLS first, and then connects
        // again without it, unless it requires TLS. So this is no refusal to warn of.
        None if first == tls::FIRST_BYTE => return Err(io::ErrorKind::Unsupported.into()),
        _ => Stream::Left(socket),
    };

    let mut talk = Conversation::new(stream, patience);
    let error = match talk.read(Hello::decode).await {
        Ok(hello) => return Ok((talk, hello)),
        Err(error) => error,
    };

    // A node of another version, or a client at the wrong port, gets a refusal that it can read.
    let answer = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(PeerError::OtherVersion(_)) => Welcome::Refused(Refusal::UnknownVersion).encode(),
        Some(_) if recognise(&talk.input) == Recognition::Protocol(Protocol::Http) => {
            http::refusal(400, NOT_FOR_CLIENTS.trim_start_matches("-ERR ").trim_end()).into()
        }
        Some(_) => NOT_FOR_CLIENTS.into(),
        None => return Err(error),
    };
    talk.write(&answer).await?;
    Err(denied(error.to_string()))
}

/// The result of the exchange of proofs.
pub struct Opening {
    /// The purpose of the connection.
    pub intent: Intent,
    proofs: Vec<Proof>,
    /// Whether the other node has proved knowledge of a node key.
    pub is_proved: bool,
}

/// Exchanges proofs of the node key with the sender of a hello. A missing proof is no error here:
/// [`check`] decides what such a caller may do. This node proves its key only to a caller that has.
pub async fn open(
    talk: &mut Conversation,
    hello: &Hello,
    source: IpAddr,
    peers: &Peers,
) -> io::Result<Opening> {
    let access = &peers.access;
    let received_challenge = None;
    let binding = talk.exchange_keys(hello, received_challenge).await?;
    let Step::Open(intent, proofs) = talk.receive().await? else { return Err(out_of_turn()) };
    peers.lifecycle.on_hello(hello, intent, source);
    let sender = &hello.sender;
    if let Some(too_old) = sender.program.explain_too_old(&sender.name, Format::FLOOR) {
        return talk.fail(&too_old.replace(char::is_control, "")).await;
    }
    if access.requires_tls() && !talk.has_tls() && intent != Intent::Inspect {
        return talk.fail(NEEDS_TLS).await;
    }

    let is_proved = binding.verify(Side::Dialer, &access.ring_for_caller(talk.has_tls()), &proofs);
    let own = if is_proved { binding.prove(Side::Acceptor, &access.ring()) } else { Vec::new() };
    talk.send(Step::Proofs(own)).await?;
    Ok(Opening { intent, proofs, is_proved })
}

/// Whether a caller without the node key may probe this node, or deliver a ring to it. Only a node
/// without a cluster allows either, because it has no data to give away.
fn admits_unproved(hello: &Hello, intent: Intent, has_tls: bool, access: &Access) -> bool {
    // The caller could give such a node its own cluster, and would then get what clients write.
    if access.cluster().is_some() || (access.has_only_client_ca() && !has_tls) {
        return false;
    }

    match intent {
        // A leader has to find the node that an administrator adds, and so do the nodes that
        // bootstrap a cluster with it.
        Intent::Link => hello.to.is_none(),
        Intent::Deliver => access.credentials.is_none() && access.ring().keys.is_empty(),
        _ => false,
    }
}

/// Checks the sender of a hello. Returns its proofs if it waits for a welcome, and `None` if it had
/// another intent and was served.
pub async fn check(
    talk: &mut Conversation,
    hello: &Hello,
    Opening { intent, proofs, is_proved }: Opening,
    source: IpAddr,
    is_remote: bool,
    peers: &Peers,
) -> io::Result<Option<Vec<Proof>>> {
    let access = &peers.access;
    if is_remote && !is_proved && intent != Intent::Inspect && access.is_protected() {
        return deny(talk, intent).await;
    }

    let binding = talk.binding()?;
    let has_tls = talk.has_tls();
    // This is checked anew at each use, because the node keys may change while the handshake waits.
    let is_trusted = || {
        binding.verify(Side::Dialer, &access.ring_for_caller(has_tls), &proofs)
            || admits_unproved(hello, intent, has_tls, access)
    };

    match intent {
        Intent::Link | Intent::Deliver if peers.lifecycle.is_restored() => {
            talk.fail(IS_RESTORED).await
        }
        Intent::Link if is_trusted() => Ok(Some(proofs)),
        Intent::Link => {
            let refused = talk.fail(explain_refused_link(hello, has_tls, peers)).await;
            peers.lifecycle.on_link_answered(hello, source, peers);
            refused
        }
        Intent::Join => serve_join(talk, hello, is_proved, source, peers).await.map(|()| None),
        // The caller asks whether a member of its old cluster still runs. That needs no key.
        Intent::Inspect => {
            let last = access.last_entry.get();
            let cluster = hello.sender.cluster;
            let step = if cluster.is_some() && cluster == access.cluster() {
                Step::LastEntry(last.term.0, last.index.0)
            } else {
                Step::Failed(NO_COMMON_KEY.to_owned())
            };
            talk.send(step).await.map(|()| None)
        }
        Intent::Deliver => take_ring(talk, hello, is_trusted, peers).await.map(|()| None),
        Intent::Ask | Intent::Found | Intent::Invite | Intent::Rebuild => {
            let caller = ProvedCaller { hello, source, is_remote, intent, is_proved };
            peers.lifecycle.answer(talk, caller, peers).await.map(|()| None)
        }
        // A tunnel has its own admission, and never gets here.
        Intent::Tunnel => Err(out_of_turn()),
    }
}

/// Refuses a caller in protected mode. Unlike another refused link, this one counts as no invitation,
/// which would move an unused node into the caller's cluster.
async fn deny<T>(talk: &mut Conversation, intent: Intent) -> io::Result<T> {
    // These callers speak next. Closing the connection with unread bytes could discard the answer.
    if !matches!(intent, Intent::Link | Intent::Deliver) {
        talk.receive().await?;
    }
    talk.fail(DENIED).await
}

/// The reason for refusing the link of a sender that isn't trusted.
fn explain_refused_link(hello: &Hello, has_tls: bool, peers: &Peers) -> &'static str {
    let access = &peers.access;
    if access.cluster().is_none() && hello.to.is_some_and(|to| to != peers.own().node) {
        return IN_PLACE_OF_MEMBER;
    }
    if access.ring().has_provisional_key() && !access.may_skip_proof(has_tls) {
        return NEEDS_SECRET_KEY;
    }
    NO_COMMON_KEY
}

/// Passes a request to join on to the router. A caller without the node key is enrolled first.
async fn serve_join(
    talk: &mut Conversation,
    hello: &Hello,
    is_proved: bool,
    source: IpAddr,
    peers: &Peers,
) -> io::Result<()> {
    let access = &peers.access;
    let application = if is_proved { None } else { Some(talk.receive().await?) };
    if access.cluster().is_none() {
        return talk.send(Step::Failed(NOT_A_MEMBER.to_owned())).await;
    }

    if let Some(application) = application {
        let epoch = access.users().key_epoch;
        enrol::admit(talk, access, application).await?;
        let sender = &hello.sender;
        let name = if sender.name.is_empty() { &sender.client_address } else { &sender.name };
        log::info!("admitted the newcomer {name:?} from {source}");

        // The newcomer confirms that it has stored the key. The request has to wait for that,
        // because the leader then probes the newcomer, and expects a proof of the key.
        let Step::Done = talk.receive().await? else { return Err(out_of_turn()) };
        if access.users().key_epoch != epoch {
            return talk.fail("the node key has changed during the admission").await;
        }
    }

    let peer_address = address::with_host(&hello.peer_address, source);
    let request = Request::Join { name: hello.sender.name.clone(), peer_address };
    match access.requests.call(request).await {
        Reply::Error(_, reason) => talk.send(Step::Failed(reason)).await,
        _ => talk.send(Step::Done).await,
    }
}

/// Receives and stores the leader's node keys. A sender that isn't trusted has to prove the
/// password, which only a node without a cluster accepts.
async fn take_ring(
    talk: &mut Conversation,
    hello: &Hello,
    is_trusted: impl Fn() -> bool,
    peers: &Peers,
) -> io::Result<()> {
    let access = &peers.access;
    let needs_password = !is_trusted();
    if needs_password && access.cluster().is_some() {
        return talk.fail(NO_COMMON_KEY).await;
    }
    // A repaired node has the key, but the leader visits its predecessor until that is removed.
    let own = peers.own();
    if hello.to != Some(own.node) {
        let other_addressee = Refusal::WrongAddressee(own.node).to_string();
        return talk.fail(if own.member { &other_addressee } else { IN_PLACE_OF_MEMBER }).await;
    }

    if needs_password {
        // The sender could be an attacker that is guessing this node's password.
        enrol::wait_for_turn(access).await;
        // This node logs in at the sender, as a newcomer does. That makes the sender prove the
        // password.
        let accepts_no_auth = false;
        enrol::apply(talk, access, accepts_no_auth).await?;
    } else {
        talk.send(Step::Done).await?;
    }

    let Step::Ring(ring) = talk.receive().await? else { return Err(out_of_turn()) };
    let keys_before = access.ring().keys;
    let mut checked = Ok(());
    // The sender's key may have been dropped while this waited.
    let stored = access.update(|file| {
        checked = access.check_delivery(&ring);
        if checked.is_ok() && (needs_password || is_trusted()) {
            file.ring.adopt(ring);
        }
    });
    if let Err(reason) = stored.await.and(checked) {
        return talk.fail(&reason).await;
    }

    let ring = access.ring();
    if ring.keys.last() != keys_before.last() {
        // This node's links need time to prove the new key, before the old one is dropped.
        sleep(PROVING_TIME).await;
    }
    talk.send(Step::Stored(ring.stamp)).await
}
