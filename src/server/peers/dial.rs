//! Connects to another node: opens a connection, sends a hello, and reads the welcome. Links stay
//! connected. Probes only find out which node is at an address.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::auth::accept::NO_COMMON_KEY;
use super::auth::access::Access;
use super::auth::handshake::{Conversation, Stream, aside, denied, out_of_turn, within};
use super::names;
use crate::client::sockets;
use crate::os;
use crate::raft::NodeId;
use crate::replica::group::Peer;
use crate::replica::peer::{Hello, Intent, Refusal, Side, Step, Welcome};
use crate::request::released::{self, Reason, TLS_FAILED};
use crate::tls;
use crate::util::format::Format;

/// The system checks a connection that was idle for this time, and repeats the check at this
/// interval (TCP keep-alive).
const KEEPALIVE: Duration = Duration::from_secs(2);

/// After this number of unanswered checks, the connection counts as broken.
const KEEPALIVE_RETRIES: u32 = 3;

/// A connection on which both nodes have shown what keys they have.
pub struct Opened {
    /// The connection.
    pub talk: Conversation,
    /// Whether the other node has proved knowledge of a node key.
    pub is_proved: bool,
    /// Why the connection has no certificates; `None` if it has.
    pub tls_problem: Option<TlsProblem>,
    /// The last answer to the hello.
    welcome: Welcome,
}

/// Why a connection between two nodes has no certificates.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsProblem {
    /// This node, which has this name, can't verify a certificate.
    #[error("TLS wasn't tried, because {0} has no --tls-ca")]
    NotTried(String),
    /// The other node doesn't answer a TLS handshake.
    #[error("it doesn't accept TLS")]
    NotAccepted,
    /// One node has refused the certificate of the other, for this reason.
    #[error("{TLS_FAILED}: {0}")]
    Failed(String),
}

/// Why a link or a probe has failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// A node that has proved knowledge of the key refuses this process, because another one has
    /// its identity.
    #[error("{0}")]
    OtherRun(String),
    /// The nodes have no node key in common, so the other one may belong to another cluster.
    #[error("{0}")]
    NoCommonKey(String),
    /// No process listens at the address, or a firewall says so.
    #[error("{0}")]
    Refused(String),
    /// Any other reason, as a sentence for the operator.
    #[error("{0}")]
    Failed(String),
}

impl From<DialError> for String {
    fn from(error: DialError) -> Self {
        error.to_string()
    }
}

/// Connects a link or a probe.
pub async fn dial(
    address: &str,
    hello: &Hello,
    access: &Access,
    patience: Duration,
) -> Result<(Opened, Peer), DialError> {
    let opened = open(address, hello, Intent::Link, access, patience).await;
    let opened = opened.map_err(|error| {
        let explanation = explain_failure(address, &error);
        if error.kind() == io::ErrorKind::ConnectionRefused {
            return DialError::Refused(explanation);
        }
        // The other node tells its refusal only as a sentence.
        match released::reason(&error.to_string()) {
            Some(Reason::NoCommonKey) => DialError::NoCommonKey(explanation),
            _ => DialError::Failed(explanation),
        }
    })?;

    match opened.welcome.clone() {
        Welcome::Accepted(peer) => {
            let name = format!("the node at {address}");
            if let Some(too_old) = peer.program.explain_too_old(&name, Format::FLOOR) {
                return Err(DialError::Failed(too_old));
            }

            let is_newcomer = hello.to.is_none() && peer.cluster.is_none();
            if opened.is_proved || is_newcomer {
                return Ok((opened, peer));
            }
            Err(DialError::NoCommonKey(format!("{address}: {NO_COMMON_KEY}")))
        }
        Welcome::Refused(refusal) => {
            let explanation = format!("{address} refuses this node: {refusal}");
            if opened.is_proved && refusal == Refusal::OtherRun {
                return Err(DialError::OtherRun(explanation));
            }
            Err(DialError::Failed(explanation))
        }
        Welcome::Challenge(_) => Err(DialError::Failed(explain_failure(address, &out_of_turn()))),
    }
}

/// Like [`dial`], but only this member may answer. Its address is remembered.
pub(super) async fn dial_member(
    node: NodeId,
    address: &str,
    hello: &Hello,
    access: &Access,
    patience: Duration,
) -> Result<(Opened, Peer), DialError> {
    let dialled = dial(address, hello, access, patience).await.and_then(|(opened, found)| {
        // A new member learns its cluster from its first link, and not from a probe.
        let is_ours = found
            .cluster
            .map_or(hello.to.is_none(), |cluster| Some(cluster) == hello.sender.cluster);
        if found.node == node && is_ours {
            return Ok((opened, found));
        }
        let name = found.name.escape_debug();
        Err(DialError::Failed(format!(
            "{address} answers as {name}, but it is another node, or has a new disk"
        )))
    });

    let socket = dialled.as_ref().ok().map(|(opened, _)| match &opened.talk.stream {
        Stream::Left(socket) => socket,
        Stream::Right(tls) => tls.get_ref().0,
    });
    names::note_attempt(address, socket.and_then(|socket| socket.peer_addr().ok()));
    dialled
}

/// Connects, sends the hello, and exchanges the proofs. The caller has to check the result. Each
/// round trip may take `patience`, because a new node doesn't know its cluster's timeouts yet. The
/// lookup of a host name doesn't count.
pub async fn open(
    address: &str,
    hello: &Hello,
    intent: Intent,
    access: &Access,
    patience: Duration,
) -> io::Result<Opened> {
    let found = names::resolve(address).await?;
    let mut opened = greet(&found, hello, access, patience).await?;
    let challenge = match opened.welcome {
        Welcome::Challenge(challenge) => challenge,
        Welcome::Refused(refusal) => return Err(denied(refusal.to_string())),
        Welcome::Accepted(_) => return Err(out_of_turn()),
    };

    let talk = &mut opened.talk;
    let binding = talk.exchange_keys(hello, Some(challenge)).await?;
    talk.send(Step::Open(intent, binding.prove(Side::Dialer, &access.ring()))).await?;
    let answer = talk.receive().await.map_err(|error| match &opened.tls_problem {
        Some(problem) if access.tls.is_some() && error.kind() != io::ErrorKind::TimedOut => {
            denied(format!("{error}; {problem}"))
        }
        _ => error,
    });
    let Step::Proofs(proofs) = answer? else { return Err(out_of_turn()) };
    opened.is_proved = binding.verify(Side::Acceptor, &access.ring(), &proofs);

    if intent == Intent::Link {
        let (talk, last) = opened.talk.receive_last().await?;
        opened.talk = talk;
        let Step::Welcome(bytes) = last else { return Err(out_of_turn()) };
        let welcome = Welcome::decode(&mut bytes.into()).map_err(io::Error::other)?;
        opened.welcome = welcome.ok_or_else(out_of_turn)?;
    }
    Ok(opened)
}

/// Sends the hello with TLS if that works, and otherwise without, unless the cluster forbids that.
/// A timeout of the attempt with TLS is an error too, and leads to no second attempt.
async fn greet(
    found: &[SocketAddr],
    hello: &Hello,
    access: &Access,
    patience: Duration,
) -> io::Result<Opened> {
    let connect = async || {
        let socket = within(patience, sockets::connect(found)).await?;
        configure_socket(&socket, patience).map(|()| socket)
    };
    let say_hello = async |stream, tls_problem| {
        let mut talk = Conversation::new(stream, patience);
        talk.write(&hello.encode()).await?;
        let welcome = talk.read(Welcome::decode).await?;
        io::Result::Ok(Opened { talk, is_proved: false, tls_problem, welcome })
    };

    let mut problem = TlsProblem::NotTried(hello.sender.name.clone());
    if let Some((config, name)) = access.tls.as_ref().and_then(|tls| tls.dial_nodes()) {
        let socket = connect().await?;
        let shake_hands = async { TlsConnector::from(config).connect(name, socket).await };
        // In TLS 1.3, only the first answer shows that this node's certificate was accepted.
        let attempt = async {
            let tls = within(patience, aside(shake_hands)).await?;
            say_hello(Stream::Right(Box::new(tls.into())), None).await
        };
        problem = match attempt.await {
            Ok(opened) => return Ok(opened),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                TlsProblem::Failed(tls::explain(&error))
            }
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
            Err(_) => TlsProblem::NotAccepted,
        };
    }

    if access.requires_tls() {
        return Err(denied(format!("the cluster requires TLS between nodes, but {problem}")));
    }
    say_hello(Stream::Left(connect().await?), Some(problem)).await
}

/// Says to the operator why a handshake has failed.
pub fn explain_failure(address: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => format!("{address}: {error}"),
        _ => format!("cannot reach {address}: {}", describe_error(error)),
    }
}

/// Makes sure that small frames are sent at once, and that the connection breaks if the other
/// machine is gone: within `patience`, or within 6 seconds if that is longer.
pub fn configure_socket(stream: &TcpStream, patience: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    os::keep_alive(&socket, keepalive, KEEPALIVE_RETRIES)?;
    os::limit_unacknowledged(&socket, patience.max(KEEPALIVE * KEEPALIVE_RETRIES))
}

/// Describes an error without its number, where the name of the error says enough.
fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable => error.kind().to_string(),
        _ => error.to_string(),
    }
}
