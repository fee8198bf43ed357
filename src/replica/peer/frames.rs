//! Frames, which follow the handshake. Each holds one message.

use bytes::{Buf, BufMut, BytesMut};

use super::PeerError;
use crate::acl::{AuthContext, Calls, Login};
use crate::protocol::resp::find_declaration;
use crate::raft::entry::decode_number;
use crate::raft::message::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, PreVote, PreVoteResponse, ReadIndex,
    ReadIndexResponse, RequestVote, VoteResponse,
};
use crate::raft::{ClusterId, Entry, EntryId, Envelope, Index, Message, NodeId, ReadId};
use crate::replica::group::capacity::eviction::MAX_READ_KEYS;
use crate::replica::group::time::log_clock::{ClockReading, WallReading};
use crate::replica::group::{
    Acknowledged, AcknowledgedIndexes, Forward, Inquiry, LeaderReply, MasterChoice, MemberReport,
    MemoryReport, PeerMessage, Report, Run, SentinelReport, SnapshotMessage, StateMessage,
};
use crate::request::bytes::{decode_reply, decode_request, encode_reply, encode_request};
use crate::request::client_list::ClientList;
use crate::util::encoding::{
    Malformed, Reader, Wire, WireEnum, put_bytes, wire_enum, wire_structs,
};

/// Size of the length and the checksum before each frame.
pub const FRAME_HEAD_BYTES: usize = 4 + 4;

/// The only Raft group. Should the data be divided one day, each group gets its own number.
const GROUP: u32 = 0;

const WITHDRAWAL: u8 = 30;
const INQUIRY: u8 = 31;
const FORWARDED: u8 = 33;
const FORWARD: u8 = 34;
const PASSWORD_TAG: u8 = 35;
const KEY_PROOFS: u8 = 36;
const REMOVED: u8 = 37;
const RELAY_QUESTION: u8 = 38;
const RELAY_OFFER: u8 = 39;
const WALL_CLOCK: u8 = 40;
const REPORT: u8 = 41;
const INSTANCE_QUESTION: u8 = 42;
const INSTANCE_ANSWER: u8 = 43;
const READ_KEYS: u8 = 44;
const MEMORY: u8 = 45;
const PASS_ON: u8 = 46;
const PASSED_ON: u8 = 47;
const PROBLEMS: u8 = 52;
const APPLIED: u8 = 53;
const CLIENTS: u8 = 54;
const SENTINEL: u8 = 55;
const CLIENT_COMMAND: u8 = 56;
const CLIENT_ANSWER: u8 = 57;
const CHAINED_FORWARD: u8 = 58;
const MEMORY_WITH_VOLUME: u8 = 59;
const STATE_ASK: u8 = 64;
const STATE_ANSWER: u8 = 65;
const STATE_VERDICT: u8 = 66;

/// This kind of calls says that a deduplication table precedes the true kind.
const WITH_DEDUP_TABLE: u8 = 4;

/// This kind of calls stands for CLIENT NO-TOUCH. It follows the table, and precedes the true kind.
const WITH_NO_TOUCH: u8 = 5;

/// These kinds of calls follow that one, in this order. The first precedes the version of absent watched
/// keys, and the second asks for the keys that scripts have read.
const WITH_ABSENT_KEYS: u8 = 6;
const WITH_READ_KEYS: u8 = 7;

/// The nodes at both ends of a connection. They are part of the checksum of every frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoints {
    from: NodeId,
    to: NodeId,
    seed: u32,
}

impl Endpoints {
    /// `from` is the node that connected, `to` the one that accepted.
    pub fn new(cluster: ClusterId, from: NodeId, to: NodeId) -> Self {
        let mut bytes = Vec::new();
        bytes.put_u128_le(cluster.0);
        bytes.put_u128_le(from.0);
        bytes.put_u128_le(to.0);
        bytes.put_u32_le(GROUP);
        Self { from, to, seed: crc32fast::hash(&bytes) }
    }

    pub(super) fn checksum(&self, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.seed);
        hasher.update(bytes);
        hasher.finalize()
    }
}

/// Appends a frame and returns its size.
///
/// Panics if a Raft message isn't between these endpoints. The receiver would take it for a message
/// of another node.
pub fn encode_frame(endpoints: &Endpoints, message: &PeerMessage, buffer: &mut Vec<u8>) -> usize {
    let start = buffer.len();
    buffer.put_bytes(0, FRAME_HEAD_BYTES);
    encode_message(endpoints, message, buffer);

    let body = start + FRAME_HEAD_BYTES;
    let length = u32::try_from(buffer.len() - body).expect("every limit is far below 4 GiB");
    let crc = endpoints.checksum(&buffer[body..]);
    buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
    buffer[start + 4..body].copy_from_slice(&crc.to_le_bytes());
    buffer.len() - start
}

/// Takes a frame off the front of `input`, or returns `None` while it is incomplete. The whole
/// frame can have `limit_bytes`. Commands in it share the memory of `input`.
pub fn decode_frame(
    endpoints: &Endpoints,
    limit_bytes: usize,
    input: &mut BytesMut,
) -> Result<Option<PeerMessage>, PeerError> {
    FrameDecoder::new(*endpoints, limit_bytes).decode(input)
}

/// Decodes the frames of a connection. It computes the checksum of a frame as its bytes arrive.
#[derive(Debug)]
pub struct FrameDecoder {
    endpoints: Endpoints,
    limit_bytes: usize,
    /// The number of bytes of the incomplete frame's body that have arrived.
    hashed_bytes: usize,
    /// The checksum of those bytes.
    partial_crc: u32,
}

impl FrameDecoder {
    /// Creates a decoder for frames of up to `limit_bytes`.
    pub fn new(endpoints: Endpoints, limit_bytes: usize) -> Self {
        Self { endpoints, limit_bytes, hashed_bytes: 0, partial_crc: endpoints.seed }
    }

    /// Like [`decode_frame`]. Between two calls, bytes may only be added to the end of `input`.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<PeerMessage>, PeerError> {
        let Some(mut head) = input.get(..FRAME_HEAD_BYTES) else { return Ok(None) };
        let length = head.get_u32_le() as usize;
        let crc = head.get_u32_le();
        if length > self.limit_bytes.saturating_sub(FRAME_HEAD_BYTES) {
            return Err(PeerError::OverLimit { size: length, limit: self.limit_bytes });
        }

        // The checksum is computed as the bytes arrive, so each call hashes only the new ones.
        let body = &input[FRAME_HEAD_BYTES..input.len().min(FRAME_HEAD_BYTES + length)];
        let mut hasher = crc32fast::Hasher::new_with_initial(self.partial_crc);
        hasher.update(&body[self.hashed_bytes..]);
        if body.len() < length {
            self.hashed_bytes = body.len();
            self.partial_crc = hasher.finalize();
            return Ok(None);
        }

        self.hashed_bytes = 0;
        self.partial_crc = self.endpoints.seed;
        input.advance(FRAME_HEAD_BYTES);
        let mut reader = Reader::new(input.split_to(length).freeze());
        if hasher.finalize() != crc {
            return Err(PeerError::Checksum);
        }

        let message = decode_message(&self.endpoints, &mut reader)?;
        reader.finish()?;
        Ok(Some(message))
    }
}

fn encode_message(endpoints: &Endpoints, message: &PeerMessage, buffer: &mut Vec<u8>) {
    match message {
        PeerMessage::Raft { envelope, clock } => {
            assert!(
                envelope.from == endpoints.from && envelope.to == endpoints.to,
                "a node sends only its own messages, on the link to their receiver"
            );
            envelope.message.encode_after(buffer, |buffer, kind| {
                buffer.put_u8(kind);
                envelope.term.encode(buffer);
                clock.encode(buffer);
            });
        }
        PeerMessage::Forward(forward) => encode_forward(forward, buffer),
        PeerMessage::ForwardReply { id, answer } => {
            buffer.put_u8(FORWARDED);
            id.encode(buffer);
            answer.applied.encode(buffer);
            encode_reply(buffer, &answer.reply);
        }
        PeerMessage::Inquiry(inquiry) => {
            buffer.put_u8(INQUIRY);
            inquiry.encode(buffer);
        }
        PeerMessage::Withdrawal { connection } => (WITHDRAWAL, *connection).encode(buffer),
        PeerMessage::RelayQuestion => buffer.put_u8(RELAY_QUESTION),
        PeerMessage::RelayOffer { leader, term } => (RELAY_OFFER, *leader, *term).encode(buffer),
        PeerMessage::PassOn(node, inner) | PeerMessage::PassedOn(node, inner) => {
            let kind = if matches!(message, PeerMessage::PassOn(..)) { PASS_ON } else { PASSED_ON };
            (kind, *node).encode(buffer);
            encode_message(endpoints, inner, buffer);
        }
        PeerMessage::Member(MemberReport::PasswordTag(tag)) => (PASSWORD_TAG, *tag).encode(buffer),
        PeerMessage::KeyProofs(proofs) => (KEY_PROOFS, proofs.clone()).encode(buffer),
        PeerMessage::Removed => buffer.put_u8(REMOVED),
        PeerMessage::Report(report) => {
            buffer.put_u8(REPORT);
            report.encode(buffer);
        }
        PeerMessage::RunQuestion(number) => (INSTANCE_QUESTION, *number).encode(buffer),
        PeerMessage::RunAnswer(number) => (INSTANCE_ANSWER, *number).encode(buffer),
        PeerMessage::ReadKeys(hashes) => (READ_KEYS, hashes.clone()).encode(buffer),
        PeerMessage::Member(MemberReport::Memory(report)) => report.encode(buffer),
        PeerMessage::Member(MemberReport::Problems(problems)) => {
            (PROBLEMS, problems.clone()).encode(buffer)
        }
        PeerMessage::Member(MemberReport::Applied(index)) => (APPLIED, *index).encode(buffer),
        PeerMessage::Clients(list) => {
            buffer.put_u8(CLIENTS);
            list.as_ref().encode(buffer);
        }
        PeerMessage::ClientCommand(number, command) => {
            (CLIENT_COMMAND, *number).encode(buffer);
            command.as_ref().encode(buffer);
        }
        PeerMessage::ClientAnswer(answer) => (CLIENT_ANSWER, *answer).encode(buffer),
        PeerMessage::Member(MemberReport::Sentinel(SentinelReport { choice, port })) => {
            (SENTINEL, u32::from(*port), *choice).encode(buffer);
        }
        PeerMessage::Snapshot(message) => message.encode(buffer),
        PeerMessage::Member(MemberReport::WallClock(reading)) => {
            (WALL_CLOCK, reading.offset_ms, reading.is_doubted).encode(buffer)
        }
        PeerMessage::State(message) => encode_state(*message, buffer),
    }
}

fn encode_forward(forward: &Forward, buffer: &mut Vec<u8>) {
    buffer.put_u8(if forward.follows.is_some() { CHAINED_FORWARD } else { FORWARD });
    forward.id.encode(buffer);
    forward.term.encode(buffer);
    forward.timeout.encode(buffer);
    forward.connection.encode(buffer);
    encode_request(buffer, &forward.request);

    encode_auth_context(&forward.auth, buffer);
    (forward.run, forward.ended_id).encode(buffer);
    if let Some(id) = forward.follows {
        id.encode(buffer);
    }
}

pub(super) fn encode_auth_context(auth: &AuthContext, buffer: &mut Vec<u8>) {
    let AuthContext {
        login, calls, dedup_table, no_touch, absent_through, wants_read_keys, ..
    } = auth;
    (login.user, login.password.map_or(0, u64::from)).encode(buffer);

    if let Some(table) = dedup_table {
        (WITH_DEDUP_TABLE, table.get()).encode(buffer);
    }
    if *no_touch {
        buffer.put_u8(WITH_NO_TOUCH);
    }
    if let Some(version) = absent_through {
        (WITH_ABSENT_KEYS, version.get()).encode(buffer);
    }
    if *wants_read_keys {
        buffer.put_u8(WITH_READ_KEYS);
    }

    match calls {
        Calls::Implied => buffer.put_u8(0),
        Calls::One(command) => {
            buffer.put_u8(1);
            put_bytes(buffer, command.name.as_bytes());
        }
        Calls::Many(calls) => {
            (2u8, calls.len() as u32).encode(buffer);
            for (command, count) in calls.iter() {
                put_bytes(buffer, command.name.as_bytes());
                count.encode(buffer);
            }
        }
        Calls::Exempt => buffer.put_u8(3),
    }
}

/// If only the sender's version knows a command, the request is authorised by its effects.
pub(super) fn decode_auth_context(reader: &mut Reader) -> Result<AuthContext, Malformed> {
    let login = Login { user: reader.u64()?, password: reader.u64()?.try_into().ok() };

    let mut kind = reader.u8()?;
    let mut dedup_table = None;
    if kind == WITH_DEDUP_TABLE {
        dedup_table = Some(reader.u64()?.try_into().or(Err(Malformed("no table has the id 0")))?);
        kind = reader.u8()?;
    }
    let no_touch = kind == WITH_NO_TOUCH;
    if no_touch {
        kind = reader.u8()?;
    }
    let mut absent_through = None;
    if kind == WITH_ABSENT_KEYS {
        absent_through =
            Some(reader.u64()?.try_into().or(Err(Malformed("no key has the version 0")))?);
        kind = reader.u8()?;
    }
    let wants_read_keys = kind == WITH_READ_KEYS;
    if wants_read_keys {
        kind = reader.u8()?;
    }

    let calls = match kind {
        0 => None,
        1 => find_declaration(&reader.bytes()?).map(Calls::One),
        2 => {
            let calls = Vec::<(bytes::Bytes, u32)>::decode(reader)?.into_iter();
            let calls = calls.map(|(name, count)| Some((find_declaration(&name)?, count)));
            calls.collect::<Option<Vec<_>>>().map(|calls| Calls::Many(calls.into()))
        }
        3 => Some(Calls::Exempt),
        _ => return Err(Malformed("unknown kind of calls")),
    };
    Ok(AuthContext {
        dedup_table,
        no_touch,
        absent_through,
        wants_read_keys,
        ..AuthContext::new(login, calls.unwrap_or(Calls::Implied))
    })
}

fn encode_state(message: StateMessage, buffer: &mut Vec<u8>) {
    let (kind, index, hash) = match message {
        StateMessage::Ask { index } => (STATE_ASK, index, None),
        StateMessage::Answer { index, hash } => (STATE_ANSWER, index, hash),
        StateMessage::Verdict { index, hash } => (STATE_VERDICT, index, hash),
    };

    buffer.put_u8(kind);
    buffer.put_u64_le(index.0);
    buffer.put_u8(u8::from(hash.is_some()));
    if let Some(hash) = hash {
        buffer.put_u64_le(hash);
    }
}

fn decode_state(kind: u8, reader: &mut Reader) -> Result<StateMessage, Malformed> {
    let index = Index::decode(reader)?;
    let hash = if reader.bool()? { Some(reader.u64()?) } else { None };
    match (kind, hash) {
        (STATE_ASK, None) => Ok(StateMessage::Ask { index }),
        (STATE_ANSWER, hash) => Ok(StateMessage::Answer { index, hash }),
        (STATE_VERDICT, hash) => Ok(StateMessage::Verdict { index, hash }),
        _ => Err(Malformed("a question has no hash")),
    }
}

fn decode_message(endpoints: &Endpoints, reader: &mut Reader) -> Result<PeerMessage, Malformed> {
    let kind = reader.u8()?;
    Ok(match kind {
        // The numbers of all variants of `Message`.
        1..=13 => {
            let term = Wire::decode(reader)?;
            let clock = Wire::decode(reader)?;
            let message = Message::decode_fields(kind, reader)?;
            let envelope = Envelope { from: endpoints.from, to: endpoints.to, term, message };
            PeerMessage::Raft { envelope, clock }
        }
        WITHDRAWAL | INQUIRY | FORWARDED | FORWARD | CHAINED_FORWARD => {
            decode_forwarding(kind, reader)?
        }
        RELAY_QUESTION => PeerMessage::RelayQuestion,
        RELAY_OFFER => {
            PeerMessage::RelayOffer { leader: Wire::decode(reader)?, term: Wire::decode(reader)? }
        }
        PASS_ON | PASSED_ON => {
            let (node, inner_kind) = Wire::decode(reader)?;
            let wrap = if kind == PASS_ON { PeerMessage::PassOn } else { PeerMessage::PassedOn };
            wrap(node, Box::new(decode_forwarding(inner_kind, reader)?))
        }
        PASSWORD_TAG => PeerMessage::Member(MemberReport::PasswordTag(reader.u64()?)),
        KEY_PROOFS => PeerMessage::KeyProofs(Wire::decode(reader)?),
        REMOVED => PeerMessage::Removed,
        REPORT => PeerMessage::Report(Box::new(Wire::decode(reader)?)),
        INSTANCE_QUESTION => PeerMessage::RunQuestion(reader.u64()?),
        INSTANCE_ANSWER => PeerMessage::RunAnswer(reader.u64()?),
        READ_KEYS => PeerMessage::ReadKeys(decode_list(reader, MAX_READ_KEYS)?),
        tag @ (MEMORY | MEMORY_WITH_VOLUME) => {
            PeerMessage::Member(MemberReport::Memory(MemoryReport::decode_fields(tag, reader)?))
        }
        PROBLEMS => PeerMessage::Member(MemberReport::Problems(decode_list(
            reader,
            2 * AcknowledgedIndexes::LIMIT,
        )?)),
        APPLIED => PeerMessage::Member(MemberReport::Applied(Wire::decode(reader)?)),
        CLIENTS => PeerMessage::Clients(ClientList::decode(reader)?.into()),
        CLIENT_COMMAND => {
            PeerMessage::ClientCommand(reader.u64()?, Box::new(Wire::decode(reader)?))
        }
        CLIENT_ANSWER => PeerMessage::ClientAnswer(Wire::decode(reader)?),
        SENTINEL => {
            let port = u16::try_from(reader.u32()?).or(Err(Malformed("a port is too high")))?;
            let choice = Wire::decode(reader)?;
            PeerMessage::Member(MemberReport::Sentinel(SentinelReport { choice, port }))
        }
        // The numbers of all variants of `SnapshotMessage`.
        48..=51 => PeerMessage::Snapshot(SnapshotMessage::decode_fields(kind, reader)?),
        WALL_CLOCK => {
            let (offset_ms, is_doubted) = Wire::decode(reader)?;
            PeerMessage::Member(MemberReport::WallClock(WallReading { offset_ms, is_doubted }))
        }
        STATE_ASK..=STATE_VERDICT => PeerMessage::State(decode_state(kind, reader)?),
        _ => return Err(Malformed("unknown kind of frame")),
    })
}

/// Reads a message about forwarded requests.
fn decode_forwarding(kind: u8, reader: &mut Reader) -> Result<PeerMessage, Malformed> {
    Ok(match kind {
        WITHDRAWAL => PeerMessage::Withdrawal { connection: reader.u64()? },
        INQUIRY => PeerMessage::Inquiry(Wire::decode(reader)?),
        FORWARD | CHAINED_FORWARD => PeerMessage::Forward(Forward {
            id: Wire::decode(reader)?,
            term: Wire::decode(reader)?,
            timeout: Wire::decode(reader)?,
            connection: Wire::decode(reader)?,
            request: decode_request(reader)?,
            auth: decode_auth_context(reader)?,
            run: Wire::decode(reader)?,
            ended_id: reader.u64()?,
            follows: if kind == CHAINED_FORWARD { Some(reader.u64()?) } else { None },
        }),
        FORWARDED => PeerMessage::ForwardReply {
            id: Wire::decode(reader)?,
            answer: LeaderReply { applied: Wire::decode(reader)?, reply: decode_reply(reader)? },
        },
        _ => return Err(Malformed("only requests and their replies are passed on")),
    })
}

wire_enum! { Message, "unknown message";
    1 (Message::PreVote(PreVote { next_term, last })) next_term, last;
    2 (Message::PreVoteResponse(PreVoteResponse { next_term, granted })) next_term, granted;
    3 (Message::RequestVote(RequestVote { last, transfer })) last, transfer;
    4 (Message::VoteResponse(VoteResponse { granted })) granted;
    5 (Message::Append(append)) append;
    6 (Message::AppendResponse(response)) response;
    7 (Message::Heartbeat(Heartbeat { round, commit, promise })) round, commit, promise;
    8 (Message::HeartbeatResponse(response)) response;
    9 (Message::ReadIndex(ReadIndex { id: ReadId(id) })) id;
    10 (Message::ReadIndexResponse(ReadIndexResponse { id: ReadId(id), index })) id, index;
    11 (Message::TimeoutNow);
    12 (Message::Outdated);
    13 (Message::Receiving { drops_entries }) drops_entries;
}

wire_enum! { AppendResponse, "unknown response to an append";
    0 (AppendResponse::Accepted { matched, received }) matched, received;
    1 (AppendResponse::Rejected { at, hint }) at, hint;
}

wire_enum! { SnapshotMessage, "unknown message about a snapshot";
    48 (SnapshotMessage::Offer { last, size_bytes }) last, size_bytes;
    49 (SnapshotMessage::RequestChunk { last, offset }) last, offset;
    50 (SnapshotMessage::Chunk { last, offset, bytes }) last, offset, bytes;
    51 (SnapshotMessage::RequestSnapshot { since }) since;
}

wire_enum! { MemoryReport, "unknown report of memory";
    45 (MemoryReport { flags, machine_bytes, volume_bytes: 0 }) flags, machine_bytes;
    59 (MemoryReport { flags, machine_bytes, volume_bytes }) flags, machine_bytes, volume_bytes;
}

wire_enum! { Option<ClockReading>, "unknown kind of clock reading";
    0 (None);
    1 (Some(ClockReading { estimate_ms: None, wall_ms })) wall_ms = decode_number;
    2 (Some(ClockReading { estimate_ms: Some(estimate_ms), wall_ms }))
        estimate_ms = decode_number, wall_ms = decode_number;
}

wire_enum! { Option<MasterChoice>, "unknown kind of choice";
    0 (None);
    1 (Some(MasterChoice { term, number, master })) term, number = decode_number, master;
}

wire_structs! {
    HeartbeatResponse { round, matched, received, durable, has_room, is_serving }
    EntryId { term, index }
    Inquiry { term, run, was_cut_off, ids = decode_ascending }
    Acknowledged { entry, run }
    Report { term, leads, wants_reply, evidence, witnesses = decode_nodes, last, voters = decode_nodes, runs = decode_nodes, silent = decode_nodes }
}

impl Wire for AcknowledgedIndexes {
    fn encode(&self, buffer: &mut Vec<u8>) {
        (self.is_lost, Vec::from_iter(self.acknowledged.clone())).encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let is_lost = reader.bool()?;
        Ok(Self { is_lost, acknowledged: decode_nodes(reader)?.into_iter().collect() })
    }
}

/// Reads a list with one item for each node.
fn decode_nodes<T: Wire>(reader: &mut Reader) -> Result<Vec<T>, Malformed> {
    decode_list(reader, AcknowledgedIndexes::LIMIT)
}

fn decode_list<T: Wire>(reader: &mut Reader, limit: usize) -> Result<Vec<T>, Malformed> {
    match reader.u32()? as usize {
        count if count <= limit => (0..count).map(|_| T::decode(reader)).collect(),
        _ => Err(Malformed("a list is too long")),
    }
}

/// Reads the ids of an inquiry. Each repetition of an id would make the leader copy a reply.
fn decode_ascending(reader: &mut Reader) -> Result<Vec<u64>, Malformed> {
    let ids = Vec::<u64>::decode(reader)?;
    if !ids.is_sorted_by(|earlier, later| earlier < later) {
        return Err(Malformed("the ids do not ascend"));
    }
    Ok(ids)
}

impl Wire for NodeId {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.u128().map(Self)
    }
}

impl Wire for Run {
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.0.encode(buffer);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        reader.u64().map(Self)
    }
}

impl Wire for Append {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.reserve(64 + self.entries.iter().map(Entry::size).sum::<usize>());
        self.prev.encode(buffer);
        self.commit.encode(buffer);

        let count = u32::try_from(self.entries.len()).expect("an append is limited in bytes");
        count.encode(buffer);
        for entry in &self.entries {
            entry.encode(buffer);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let prev = EntryId::decode(reader)?;
        let commit = Index::decode(reader)?;
        let count = reader.count(Entry::OVERHEAD)?;
        let entries = (0..count).map(|_| Entry::decode(reader)).collect::<Result<_, _>>()?;
        Ok(Self { prev, entries, commit })
    }
}
