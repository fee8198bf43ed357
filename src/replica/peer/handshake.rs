//! The handshake of a connection between nodes: a hello and its answer.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{LinkClass, PeerError, VERSION};
use crate::raft::{ClusterId, Membership, NodeId};
use crate::replica::group::{Peer, Run};
use crate::util::encoding::{Malformed, Reader, Wire, put_bytes};
use crate::util::format::Program;

const HELLO: &[u8; 8] = b"RAFTPEER";
const WELCOME: &[u8; 8] = b"RAFTHERE";

/// The version of a refusal and of a challenge. Every release can read such a refusal.
const PLAIN_VERSION: u16 = 1;

/// Size of magic, version, length and checksum.
const HEAD_BYTES: usize = 8 + 2 + 2 + 4;

/// The largest body of a hello or a welcome. A hello has four strings and eight numbers.
const BODY_LIMIT_BYTES: usize = 1024;

const HAS_CLUSTER: u8 = 1;
const REBUILDS: u8 = 2;
const HAS_ADDRESSEE: u8 = 4;
const MEMBER: u8 = 8;
/// Only a welcome has this option.
const READ_REPLICA: u8 = 16;

/// The options that describe a node, in a hello as in a welcome.
const PEER_OPTIONS: u8 = HAS_CLUSTER | REBUILDS | MEMBER;

/// The first message, from the node that connects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The purpose of the connection.
    pub class: LinkClass,
    /// The node that connects.
    pub sender: Peer,
    /// Where other nodes reach the sender. The addressee may not know this yet, and has to send its
    /// answers there. An unspecified host means the one that the connection comes from.
    pub peer_address: String,
    /// The node that is expected at the address. `None` for a probe.
    pub to: Option<NodeId>,
}

impl Hello {
    /// Encodes the hello in the layout that the [module](super) shows.
    pub fn encode(&self) -> Vec<u8> {
        let class = match self.class {
            LinkClass::Urgent => 0,
            LinkClass::Entries => 1,
            LinkClass::Snapshot => 2,
        };
        let addressee = if self.to.is_some() { HAS_ADDRESSEE } else { 0 };

        let mut body = vec![class, options(&self.sender) | addressee];
        body.put_u128_le(self.sender.cluster.map_or(0, |cluster| cluster.0));
        body.put_u128_le(self.sender.node.0);
        body.put_u128_le(self.to.map_or(0, |node| node.0));
        put_bytes(&mut body, self.sender.name.as_bytes());
        put_bytes(&mut body, self.sender.client_address.as_bytes());
        put_bytes(&mut body, self.peer_address.as_bytes());
        put_process(&mut body, &self.sender);
        with_header(HELLO, VERSION, &body)
    }

    /// Takes a hello off the front of `input`, or returns `None` while it is incomplete.
    pub fn decode(input: &mut BytesMut) -> Result<Option<Self>, PeerError> {
        let Some(body) = take_body(HELLO, VERSION, input)? else { return Ok(None) };
        let mut reader = Reader::new(body);
        let class = match reader.u8()? {
            0 => LinkClass::Urgent,
            1 => LinkClass::Entries,
            2 => LinkClass::Snapshot,
            _ => return Err(Malformed("unknown purpose of a connection").into()),
        };

        // Both optional ids always take their 16 bytes. The options say whether they are valid.
        let options = HelloFlags::decode(&mut reader, PEER_OPTIONS | HAS_ADDRESSEE)?;
        let cluster = options.if_set(HAS_CLUSTER, ClusterId(reader.u128()?));
        let node = NodeId(reader.u128()?);
        let to = options.if_set(HAS_ADDRESSEE, NodeId(reader.u128()?));
        let name = text(&mut reader)?;
        let client_address = text(&mut reader)?;
        let peer_address = text(&mut reader)?;
        let (program, run, machine_limit_bytes) = decode_process(&mut reader)?;
        reader.finish()?;

        let sender = Peer {
            node,
            cluster,
            name,
            client_address,
            rebuild: options.has(REBUILDS),
            member: options.has(MEMBER),
            read_replica: false,
            program,
            run,
            machine_limit_bytes,
        };
        Ok(Some(Self { class, sender, peer_address, to }))
    }
}

/// The answer to a hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Welcome {
    /// The node that accepted the connection. Frames may follow, unless the hello was a probe.
    Accepted(Peer),
    /// The node refused the connection. Nothing may follow.
    Refused(Refusal),
    /// The node wants to see proofs first. This is its fresh key for the key exchange.
    Challenge([u8; 32]),
}

/// Why a hello was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The node belongs to this cluster, and the sender to another one.
    ForeignCluster(ClusterId),
    /// This node is at the address, instead of the addressee.
    WrongAddressee(NodeId),
    /// The node doesn't know the version of the hello.
    UnknownVersion,
    /// The node has reached its limit of connections.
    TooMany,
    /// A hello with an addressee must name a cluster.
    NoCluster,
    /// Another process with the sender's identity answers there.
    OtherRun,
    /// The node's leader still names an earlier process of the sender.
    NoVerdict,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ForeignCluster(theirs) => write!(f, "it belongs to another cluster, {theirs}"),
            Self::WrongAddressee(theirs) => {
                write!(f, "it is another node, or has a new disk; its incarnation is {theirs}")
            }
            Self::UnknownVersion => {
                write!(f, "it does not know version {VERSION} of the peer protocol")
            }
            Self::TooMany => f.write_str("it has as many connections as its limit allows"),
            Self::NoCluster => f.write_str("it needs to know to which cluster this node belongs"),
            Self::OtherRun => f.write_str("another process with the same identity is running"),
            Self::NoVerdict => f.write_str("its leader still counts another process of this node"),
        }
    }
}

impl Welcome {
    /// Encodes the answer in the layout that the [module](super) shows.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        let mut version = PLAIN_VERSION;
        match self {
            Self::Accepted(peer) => {
                let read_replica = if peer.read_replica { READ_REPLICA } else { 0 };
                body.put_slice(&[0, options(peer) | read_replica]);
                body.put_u128_le(peer.cluster.map_or(0, |cluster| cluster.0));
                body.put_u128_le(peer.node.0);
                put_bytes(&mut body, peer.name.as_bytes());
                put_bytes(&mut body, peer.client_address.as_bytes());
                put_process(&mut body, peer);
                version = VERSION;
            }
            Self::Refused(Refusal::ForeignCluster(theirs)) => {
                body.put_u8(1);
                body.put_u128_le(theirs.0);
            }
            Self::Refused(Refusal::WrongAddressee(theirs)) => {
                body.put_u8(2);
                body.put_u128_le(theirs.0);
            }
            Self::Refused(Refusal::UnknownVersion) => body.put_u8(3),
            Self::Refused(Refusal::TooMany) => body.put_u8(4),
            Self::Refused(Refusal::NoCluster) => body.put_u8(5),
            Self::Refused(Refusal::OtherRun) => body.put_u8(7),
            Self::Refused(Refusal::NoVerdict) => body.put_u8(8),
            Self::Challenge(key) => (6_u8, *key).encode(&mut body),
        }
        with_header(WELCOME, version, &body)
    }

    /// Takes an answer off the front of `input`, or returns `None` while it is incomplete.
    pub fn decode(input: &mut BytesMut) -> Result<Option<Self>, PeerError> {
        let Some(body) = take_body(WELCOME, PLAIN_VERSION, input)? else { return Ok(None) };
        let mut reader = Reader::new(body);

        let welcome = match reader.u8()? {
            0 => Self::Accepted(decode_peer(&mut reader)?),
            1 => Self::Refused(Refusal::ForeignCluster(ClusterId(reader.u128()?))),
            2 => Self::Refused(Refusal::WrongAddressee(NodeId(reader.u128()?))),
            3 => Self::Refused(Refusal::UnknownVersion),
            4 => Self::Refused(Refusal::TooMany),
            5 => Self::Refused(Refusal::NoCluster),
            6 => Self::Challenge(Wire::decode(&mut reader)?),
            7 => Self::Refused(Refusal::OtherRun),
            8 => Self::Refused(Refusal::NoVerdict),
            _ => return Err(Malformed("unknown answer to a hello").into()),
        };
        reader.finish()?;
        Ok(Some(welcome))
    }
}

/// Appends the node's version, its process instance and the machine's limit.
fn put_process(body: &mut Vec<u8>, peer: &Peer) {
    peer.program.encode(body);
    peer.run.encode(body);
    peer.machine_limit_bytes.encode(body);
}

fn decode_process(reader: &mut Reader) -> Result<(Program, Run, Option<u64>), Malformed> {
    Ok((Program::decode(reader)?, Run::decode(reader)?, Wire::decode(reader)?))
}

fn decode_peer(reader: &mut Reader) -> Result<Peer, Malformed> {
    let options = HelloFlags::decode(reader, PEER_OPTIONS | READ_REPLICA)?;
    let cluster = options.if_set(HAS_CLUSTER, ClusterId(reader.u128()?));
    let node = NodeId(reader.u128()?);
    let name = text(reader)?;
    let client_address = text(reader)?;
    let (program, run, machine_limit_bytes) = decode_process(reader)?;

    Ok(Peer {
        node,
        cluster,
        name,
        client_address,
        rebuild: options.has(REBUILDS),
        member: options.has(MEMBER),
        read_replica: options.has(READ_REPLICA),
        program,
        run,
        machine_limit_bytes,
    })
}

fn options(peer: &Peer) -> u8 {
    let cluster = if peer.cluster.is_some() { HAS_CLUSTER } else { 0 };
    let rebuild = if peer.rebuild { REBUILDS } else { 0 };
    let member = if peer.member { MEMBER } else { 0 };
    cluster | rebuild | member
}

/// Flags that describe a node, and say which of the ids that follow are set.
#[derive(Clone, Copy)]
struct HelloFlags(u8);

impl HelloFlags {
    fn decode(reader: &mut Reader, known: u8) -> Result<Self, Malformed> {
        match reader.u8()? {
            options if options & !known == 0 => Ok(Self(options)),
            _ => Err(Malformed("unknown option")),
        }
    }

    fn if_set<T>(self, option: u8, value: T) -> Option<T> {
        self.has(option).then_some(value)
    }

    fn has(self, option: u8) -> bool {
        self.0 & option != 0
    }
}

/// Reads a name or an address, which can be as long as that of a member.
fn text(reader: &mut Reader) -> Result<String, Malformed> {
    let text = reader.string()?;
    if text.len() > Membership::TEXT_LIMIT_BYTES {
        return Err(Malformed("a name or an address is too long"));
    }
    Ok(text)
}

fn with_header(magic: &[u8; 8], version: u16, body: &[u8]) -> Vec<u8> {
    assert!(
        body.len() <= BODY_LIMIT_BYTES,
        "names and addresses are limited when a node reads them"
    );

    let mut bytes = Vec::with_capacity(HEAD_BYTES + body.len());
    bytes.put_slice(magic);
    bytes.put_u16_le(version);
    bytes.put_u16_le(body.len() as u16);
    bytes.put_u32_le(crc32fast::hash(body));
    bytes.put_slice(body);
    bytes
}

/// Takes a handshake message off the front of `input` and returns its body. A
/// sender that isn't a node is recognised by its first wrong byte.
fn take_body(
    magic: &[u8; 8],
    lowest_version: u16,
    input: &mut BytesMut,
) -> Result<Option<Bytes>, PeerError> {
    let opening = &input[..input.len().min(magic.len())];
    if !magic.starts_with(opening) {
        return Err(PeerError::NotAPeer);
    }
    if input.len() < HEAD_BYTES {
        return Ok(None);
    }

    let mut head = &input[magic.len()..HEAD_BYTES];
    let version = head.get_u16_le();
    let length = head.get_u16_le() as usize;
    let crc = head.get_u32_le();
    if !(lowest_version..=VERSION).contains(&version) {
        return Err(PeerError::OtherVersion(version));
    }
    if length > BODY_LIMIT_BYTES {
        return Err(PeerError::OverLimit { size: length, limit: BODY_LIMIT_BYTES });
    }
    if input.len() < HEAD_BYTES + length {
        return Ok(None);
    }

    let body = input.split_to(HEAD_BYTES + length).freeze().split_off(HEAD_BYTES);
    if crc32fast::hash(&body) != crc {
        return Err(PeerError::Checksum);
    }
    Ok(Some(body))
}
