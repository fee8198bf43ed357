//! Handshakes and frames as bytes, delivery in pieces, and damaged input.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::*;
use crate::acl::{AuthContext, Login};
use crate::raft::message::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, PreVote, PreVoteResponse, ReadIndex,
    ReadIndexResponse, RequestVote, VoteResponse,
};
use crate::raft::{
    ClusterId, Entry, EntryId, Envelope, Index, Member, Membership, NodeId, Payload, ReadId, Term,
};
use crate::replica::group::time::log_clock::{ClockReading, WallReading};
use crate::replica::group::{
    Acknowledged, AcknowledgedIndexes, Forward, Inquiry, KeyRing, LeaderReply, MemoryReport,
    NodeKey, Peer, Report, Run, SnapshotMessage, StateMessage,
};
use crate::request::{
    Answer, Batch, Command, Consistency, EvictionPolicy, Item, Key, MemoryValues, Reply, Request,
};
use crate::util::encoding::Wire;
use crate::util::format::{Format, Program};

const LIMIT: usize = 1 << 20;
const FROM: NodeId = NodeId(1);
const TO: NodeId = NodeId(2);

fn endpoints() -> Endpoints {
    Endpoints::new(ClusterId(9), FROM, TO)
}

fn peer(cluster: Option<u128>) -> Peer {
    Peer {
        node: FROM,
        cluster: cluster.map(ClusterId),
        name: "a".into(),
        client_address: "a:3001".into(),
        rebuild: cluster.is_none(),
        member: false,
        program: Program { version: "0.8.0".to_owned(), reads: Format::V6 },
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    }
}

fn hello(to: Option<NodeId>) -> Hello {
    let sender = peer(to.map(|_| 9));
    Hello { class: LinkClass::Entries, sender, peer_address: "a:4001".into(), to }
}

fn raft(message: Message, clock: Option<ClockReading>) -> PeerMessage {
    PeerMessage::Raft { envelope: Envelope { from: FROM, to: TO, term: Term(3), message }, clock }
}

fn append() -> Message {
    let mut membership = Membership::default();
    membership.insert(NodeId(7), Member::test("g", true));
    let payloads = [
        Payload::Noop,
        Payload::Command(Bytes::from_static(b"command")),
        Payload::Membership(membership),
    ];
    let entries = payloads.into_iter().zip(5..);
    let entries = entries.map(|(payload, index)| Entry { id: EntryId::new(3, index), payload });
    Message::Append(Append {
        prev: EntryId::new(2, 4),
        entries: entries.collect(),
        commit: Index(4),
    })
}

/// A message of each kind, by name.
fn every_message() -> Vec<(&'static str, PeerMessage)> {
    let last = EntryId::new(2, 4);
    let reading = |estimate_ms| Some(ClockReading { estimate_ms, wall_ms: 12 });
    let accepted = AppendResponse::Accepted { matched: Index(4), received: Index(5) };
    let rejected = AppendResponse::Rejected { at: Index(4), hint: EntryId::new(1, 3) };
    let promise = Duration::from_millis(300);
    let answered = HeartbeatResponse {
        round: 6,
        matched: Index(4),
        received: Index(5),
        durable: Index(7),
        has_room: false,
        is_serving: true,
    };

    let request = Request::Run {
        batch: Batch::of(Command::Get(Key::new("k"))),
        consistency: Consistency::Linearizable,
        session: None,
    };
    let forward = Forward { follows: Some(7), ..forward_of(request) };
    let item = Item { value: "v".into(), version: 5 };
    let reply = Reply::Answers(vec![Answer::Item(Some(item))]);

    vec![
        ("pre-vote", raft(Message::PreVote(PreVote { next_term: Term(4), last }), None)),
        (
            "pre-vote response",
            raft(
                Message::PreVoteResponse(PreVoteResponse { next_term: Term(4), granted: true }),
                reading(None),
            ),
        ),
        ("request vote", raft(Message::RequestVote(RequestVote { last, transfer: true }), None)),
        (
            "vote response",
            raft(Message::VoteResponse(VoteResponse { granted: true }), reading(Some(11))),
        ),
        ("append", raft(append(), None)),
        ("accepted", raft(Message::AppendResponse(accepted), None)),
        ("rejected", raft(Message::AppendResponse(rejected), None)),
        (
            "heartbeat",
            raft(
                Message::Heartbeat(Heartbeat { round: 6, commit: Index(4), promise }),
                reading(Some(11)),
            ),
        ),
        ("heartbeat response", raft(Message::HeartbeatResponse(answered), None)),
        ("read index", raft(Message::ReadIndex(ReadIndex { id: ReadId(u64::MAX) }), None)),
        (
            "read index response",
            raft(
                Message::ReadIndexResponse(ReadIndexResponse { id: ReadId(1), index: Index(4) }),
                reading(Some(11)),
            ),
        ),
        ("timeout now", raft(Message::TimeoutNow, None)),
        ("outdated", raft(Message::Outdated, None)),
        ("forward", PeerMessage::Forward(forward)),
        ("forwarded", forwarded(1, reply, EntryId::new(3, 5))),
        ("snapshot offer", PeerMessage::Snapshot(SnapshotMessage::Offer { last, size_bytes: 9 })),
        (
            "snapshot request",
            PeerMessage::Snapshot(SnapshotMessage::RequestChunk { last, offset: 7 }),
        ),
        (
            "snapshot chunk",
            PeerMessage::Snapshot(SnapshotMessage::Chunk { last, offset: 7, bytes: "xy".into() }),
        ),
        (
            "snapshot wanted",
            PeerMessage::Snapshot(SnapshotMessage::RequestSnapshot { since: Index(4) }),
        ),
        ("state, ask", PeerMessage::State(StateMessage::Ask { index: Index(1024) })),
        (
            "state, answer",
            PeerMessage::State(StateMessage::Answer { index: Index(1024), hash: Some(7) }),
        ),
        (
            "state, verdict",
            PeerMessage::State(StateMessage::Verdict { index: Index(1024), hash: None }),
        ),
    ]
}

fn forward_of(request: Request) -> Forward {
    Forward {
        id: 1,
        term: Term(3),
        timeout: Duration::from_secs(3),
        connection: 8,
        request,
        auth: AuthContext::OF_NODE,
        run: Run(9),
        ended_id: 10,
        follows: None,
    }
}

fn forwarded(id: u64, reply: Reply, applied: EntryId) -> PeerMessage {
    PeerMessage::ForwardReply { id, answer: LeaderReply { reply, applied } }
}

fn encoded(message: &PeerMessage) -> Vec<u8> {
    let mut buffer = Vec::new();
    let size = encode_frame(&endpoints(), message, &mut buffer);
    assert_eq!(size, buffer.len());
    buffer
}

fn decoded(bytes: &[u8]) -> Result<Option<PeerMessage>, PeerError> {
    decode_frame(&endpoints(), LIMIT, &mut BytesMut::from(bytes))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Nodes of different versions exchange these bytes. If this test fails, restore the bytes, or
/// change the version of the protocol.
#[test]
fn the_bytes_of_handshakes_and_frames_do_not_change() {
    let refusals = [
        Refusal::ForeignCluster(ClusterId(9)),
        Refusal::WrongAddressee(NodeId(7)),
        Refusal::UnknownVersion,
        Refusal::TooMany,
        Refusal::NoCluster,
    ];
    let member = Peer { member: true, ..peer(Some(9)) };
    let mut lines = vec![
        format!("hello: {}", hex(&hello(Some(TO)).encode())),
        format!("probe: {}", hex(&hello(None).encode())),
        format!("welcome: {}", hex(&Welcome::Accepted(peer(Some(9))).encode())),
        format!("welcome, joining: {}", hex(&Welcome::Accepted(peer(None)).encode())),
        format!("welcome, a member: {}", hex(&Welcome::Accepted(member).encode())),
    ];
    lines.extend(refusals.map(|refusal| {
        format!("refused, {refusal:?}: {}", hex(&Welcome::Refused(refusal).encode()))
    }));

    let frames = every_message();
    lines.extend(frames.iter().map(|(name, frame)| format!("{name}: {}", hex(&encoded(frame)))));
    assert_eq!(lines.join("\n"), include_str!("../peer_golden.txt").trim_end());
}

#[test]
fn an_inquiry_that_repeats_an_id_is_refused() {
    let inquiry = Inquiry { term: Term(1), run: Run(9), was_cut_off: true, ids: vec![11, 11] };
    assert!(decoded(&encoded(&PeerMessage::Inquiry(inquiry))).is_err());
}

#[test]
fn the_bytes_of_format_4_do_not_change() {
    let message = PeerMessage::Member(MemberReport::Applied(Index(0x0107)));
    let frame = encoded(&message);
    assert_eq!(frame[FRAME_HEAD_BYTES..], [53, 7, 1, 0, 0, 0, 0, 0, 0]);
    assert_eq!(decoded(&frame), Ok(Some(message)));

    use crate::request::client_list::{ClientList, NamedClient};
    let clients = vec![NamedClient { id: 9, is_subscriber: true, line: "a".to_owned() }];
    let message = PeerMessage::Clients(ClientList { valid_ms: 7, clients }.into());
    let frame = encoded(&message);
    let bytes = [54, 7, 0, 0, 0, 1, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0, 0, b'a'];
    assert_eq!(frame[FRAME_HEAD_BYTES..], bytes);
    assert_eq!(decoded(&frame), Ok(Some(message)));
}

#[test]
fn commands_about_clients_and_their_answers_have_the_bytes_of_the_diagram() {
    use crate::request::client_command::{ClientAnswer, ClientCommand, KillFilter};
    let filter = KillFilter {
        id: Some(2),
        user: Some("a".into()),
        min_age_s: 3,
        spares_subscribers: true,
        ..KillFilter::default()
    };
    let command = |command| PeerMessage::ClientCommand(7, Box::new(command));
    let answer = ClientAnswer { number: 7, parts: 2, count: 3, is_found: true };
    let [two, three, seven] = [2, 3, 7].map(u64::to_le_bytes);

    let kill: &[&[u8]] = &[&[0, 1], &two, &[0, 0, 1, 1, 0, 0, 0, b'a'], &three, &[0, 1]];
    for (message, kind, rest) in [
        (command(ClientCommand::Kill(filter)), 56, kill),
        (command(ClientCommand::Unblock { id: 2, as_error: true }), 56, &[&[1], &two, &[1]]),
        (
            command(ClientCommand::Pause { length_ms: 3, writes_only: false }),
            56,
            &[&[2], &three, &[0]],
        ),
        (command(ClientCommand::Unpause), 56, &[&[3]]),
        (PeerMessage::ClientAnswer(answer), 57, &[&[2, 0, 0, 0], &three, &[1]]),
    ] {
        let frame = encoded(&message);
        assert_eq!(frame[FRAME_HEAD_BYTES..], [&[kind][..], &seven, &rest.concat()].concat());
        assert_eq!(decoded(&frame), Ok(Some(message)));
    }
}

#[test]
fn the_bytes_of_format_5_do_not_change() {
    use crate::replica::group::{MasterChoice, SentinelReport};
    let choice = MasterChoice { term: Term(3), number: 2, master: NodeId(9) };
    let with_choice = [&[1][..], &3u64.to_le_bytes(), &2u64.to_le_bytes(), &9u128.to_le_bytes()];
    for (choice, end) in [(None, vec![0]), (Some(choice), with_choice.concat())] {
        let message =
            PeerMessage::Member(MemberReport::Sentinel(SentinelReport { choice, port: 0x0107 }));
        let frame = encoded(&message);
        assert_eq!(frame[FRAME_HEAD_BYTES..], [&[55, 7, 1, 0, 0][..], &end].concat());
        assert_eq!(decoded(&frame), Ok(Some(message)));
    }
}

#[test]
fn no_touch_travels_with_a_auth_context() {
    for dedup_table in [None, NonZeroU64::new(7)] {
        let auth = AuthContext { no_touch: true, dedup_table, ..AuthContext::default() };
        let mut bytes = Vec::new();
        auth.encode(&mut bytes);
        assert!(bytes.ends_with(&[5, 0]), "{bytes:?}");
        assert_eq!(AuthContext::decode_all(bytes.into()), Ok(auth));
    }
}

#[test]
fn the_bytes_of_format_2_do_not_change() {
    let auth = AuthContext {
        login: Login { user: 5, password: NonZeroU64::new(6) },
        ..AuthContext::default()
    };
    let term = Term(3);
    let forward = Forward { auth, ..forward_of(Request::OpenSession) };
    let passed = || Box::new(PeerMessage::Forward(forward.clone()));

    let keys = vec![NodeKey([7; 32])];
    let ring = KeyRing { cluster: 9, stamp: (3, 4), keys, epoch: 5, ..KeyRing::default() };
    let binding = Binding::new(&[1; 32], &hello(Some(TO)), &[2; 32], &[3; 32]);

    let acknowledged = [(TO, Acknowledged { entry: EntryId::new(2, 3), run: Run(4) })].into();
    let report = Report {
        term,
        leads: false,
        wants_reply: true,
        evidence: AcknowledgedIndexes { acknowledged, is_lost: true },
        witnesses: vec![NodeId(6)],
        last: EntryId::new(2, 7),
        voters: vec![TO],
        runs: vec![(TO, Run(5))],
        silent: vec![NodeId(3)],
    };
    let inquiry = Inquiry { term, run: Run(9), was_cut_off: true, ids: vec![11, 12] };
    let flags = MemoryValues { bytes: Some(7), eviction: EvictionPolicy::AllKeysLfu };

    let mut lines = Vec::new();
    for (name, frame) in [
        ("report", PeerMessage::Report(Box::new(report))),
        ("inquiry", PeerMessage::Inquiry(inquiry)),
        ("relay question", PeerMessage::RelayQuestion),
        ("relay offer", PeerMessage::RelayOffer { leader: NodeId(6), term }),
        ("pass on", PeerMessage::PassOn(NodeId(6), passed())),
        ("passed on", PeerMessage::PassedOn(NodeId(6), passed())),
        ("question to a run", PeerMessage::RunQuestion(7)),
        ("answer of a run", PeerMessage::RunAnswer(7)),
        ("keys that were read", PeerMessage::ReadKeys(vec![7, 8])),
        ("forward with a login", PeerMessage::Forward(forward)),
        ("password tag", PeerMessage::Member(MemberReport::PasswordTag(7))),
        ("removed", PeerMessage::Removed),
        (
            "wall clock",
            PeerMessage::Member(MemberReport::WallClock(WallReading {
                offset_ms: -2,
                is_doubted: true,
            })),
        ),
        (
            "memory",
            PeerMessage::Member(MemberReport::Memory(MemoryReport {
                flags,
                machine_bytes: 9,
                volume_bytes: 0,
            })),
        ),
        ("key proofs", PeerMessage::KeyProofs(binding.prove(Side::Dialer, &ring))),
    ] {
        lines.push(format!("{name}: {}", hex(&encoded(&frame))));
        assert_eq!(decoded(&encoded(&frame)), Ok(Some(frame)));
    }

    for (name, answer) in [
        ("challenge", Welcome::Challenge([2; 32])),
        ("another run", Welcome::Refused(Refusal::OtherRun)),
        ("no verdict", Welcome::Refused(Refusal::NoVerdict)),
    ] {
        lines.push(format!("{name}: {}", hex(&answer.encode())));
        assert_eq!(Welcome::decode(&mut BytesMut::from(&answer.encode()[..])), Ok(Some(answer)));
    }

    let sealed = Channel::new(binding, Side::Dialer).seal(Step::Ring(ring).encoded());
    lines.push(format!("ring: {}", hex(&sealed)));
    assert_eq!(lines.join("\n"), include_str!("../peer_golden_2.txt").trim_end());
}

#[test]
fn the_messages_of_format_6_keep_their_bytes() {
    let withdrawal = PeerMessage::Withdrawal { connection: 7 };
    let receiving = raft(Message::Receiving { drops_entries: true }, None);
    assert_eq!(encoded(&withdrawal)[FRAME_HEAD_BYTES..], [30, 7, 0, 0, 0, 0, 0, 0, 0]);
    assert!(matches!(encoded(&receiving)[FRAME_HEAD_BYTES..], [13, .., 0, 1]));

    for message in [PeerMessage::PassOn(TO, Box::new(withdrawal)), receiving] {
        assert_eq!(decoded(&encoded(&message)), Ok(Some(message)));
    }
}

#[test]
fn the_handshake_ends_with_the_version_the_instance_and_the_limit() {
    let with_version = |version: &str| {
        let mut hello = hello(Some(TO));
        hello.sender.program = Program { version: version.to_owned(), reads: Format(7) };
        hello.sender.run = Run(9);
        hello.sender.machine_limit_bytes = Some(6);
        hello
    };
    let decode = |hello: &Hello| Hello::decode(&mut BytesMut::from(&hello.encode()[..]));

    let new = with_version("1.5");
    assert_eq!(new.encode()[8..10], [2, 0]);
    let end = b"a:4001\x07\x03\0\0\x001.5\x09\0\0\0\0\0\0\0\x01\x06\0\0\0\0\0\0\0";
    assert!(new.encode().ends_with(end), "{:?}", new.encode());
    assert_eq!(decode(&new), Ok(Some(new.clone())), "a later format uses the same handshake");

    let welcome = Welcome::Accepted(new.sender);
    assert_eq!(Welcome::decode(&mut BytesMut::from(&welcome.encode()[..])), Ok(Some(welcome)));

    for invalid in ["1\nforged line", &"1".repeat(65)] {
        assert!(decode(&with_version(invalid)).is_err(), "{invalid}");
    }
}

#[test]
fn a_handshake_arrives_byte_by_byte() {
    let mut of_member = hello(Some(TO));
    of_member.sender.member = true;
    for sent in [hello(Some(TO)), hello(None), of_member] {
        let mut input = BytesMut::new();
        let bytes = sent.encode();
        for byte in &bytes[..bytes.len() - 1] {
            input.extend_from_slice(&[*byte]);
            assert_eq!(Hello::decode(&mut input), Ok(None));
        }
        input.extend_from_slice(&[bytes[bytes.len() - 1], b'x']);
        assert_eq!(Hello::decode(&mut input), Ok(Some(sent)));
        assert_eq!(&input[..], b"x", "the bytes behind the hello stay in the input");
    }

    let sent = Welcome::Refused(Refusal::ForeignCluster(ClusterId(9)));
    let mut input = BytesMut::new();
    for byte in sent.encode() {
        assert_eq!(Welcome::decode(&mut input), Ok(None));
        input.extend_from_slice(&[byte]);
    }
    assert_eq!(Welcome::decode(&mut input), Ok(Some(sent)));
}

#[test]
fn other_protocols_and_versions_are_recognised() {
    let decode = |bytes: &[u8]| Hello::decode(&mut BytesMut::from(bytes));
    assert_eq!(decode(b"G"), Err(PeerError::NotAPeer), "at its first byte");
    assert_eq!(decode(b"RAFTHERE"), Err(PeerError::NotAPeer));

    let good = hello(Some(TO)).encode();
    let with = |at: usize, byte: u8| {
        let mut bytes = good.clone();
        bytes[at] = byte;
        decode(&bytes)
    };
    assert_eq!(with(8, 1), Err(PeerError::OtherVersion(1)), "only version 0.1 sends this");
    assert_eq!(with(8, 3), Err(PeerError::OtherVersion(3)));
    assert!(matches!(with(11, 0xff), Err(PeerError::OverLimit { .. })));
    for (at, byte) in good.iter().enumerate().skip(12) {
        assert_eq!(with(at, byte ^ 1), Err(PeerError::Checksum), "byte {at}");
    }
}

#[test]
fn frames_arrive_byte_by_byte_and_in_order() {
    let all: Vec<u8> = every_message().iter().flat_map(|(_, frame)| encoded(frame)).collect();
    let mut input = BytesMut::new();
    let mut arrived = Vec::new();
    for byte in all {
        input.extend_from_slice(&[byte]);
        arrived.extend(decode_frame(&endpoints(), LIMIT, &mut input).unwrap());
    }
    let sent: Vec<PeerMessage> = every_message().into_iter().map(|(_, frame)| frame).collect();
    assert_eq!(arrived, sent);
}

/// A frame doesn't name its sender and its addressee, but its checksum depends on them.
#[test]
fn a_frame_of_another_connection_is_refused() {
    let bytes = encoded(&raft(Message::TimeoutNow, None));
    let others = [
        Endpoints::new(ClusterId(8), FROM, TO),
        Endpoints::new(ClusterId(9), NodeId(3), TO),
        Endpoints::new(ClusterId(9), FROM, NodeId(3)),
        Endpoints::new(ClusterId(9), TO, FROM),
    ];
    for other in others {
        let result = decode_frame(&other, LIMIT, &mut BytesMut::from(&bytes[..]));
        assert_eq!(result, Err(PeerError::Checksum));
    }
}

#[test]
fn a_flipped_bit_is_always_detected() {
    for (name, frame) in every_message() {
        let bytes = encoded(&frame);
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(!matches!(decoded(&bytes), Ok(Some(_))), "{name}, bit {bit}");
        }
    }
}

#[test]
fn a_length_over_the_limit_is_refused_at_once() {
    let mut input = BytesMut::from(&[0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0][..]);
    let error = decode_frame(&endpoints(), LIMIT, &mut input).unwrap_err();
    assert!(matches!(error, PeerError::OverLimit { .. }), "{error}");

    let frame = encoded(&raft(append(), None));
    let at = |limit| decode_frame(&endpoints(), limit, &mut BytesMut::from(&frame[..]));
    assert!(at(frame.len()).is_ok());
    assert!(at(frame.len() - 1).is_err());
}

#[test]
fn numbers_that_could_overflow_are_refused() {
    const HUGE: u64 = 1 << 62;
    let refused = |message: PeerMessage| {
        let error = decoded(&encoded(&message)).unwrap_err();
        assert!(matches!(error, PeerError::Malformed(_)), "{error}");
    };

    let entry = Entry { id: EntryId::new(3, HUGE), payload: Payload::Noop };
    let append = |prev, entries, commit| Message::Append(Append { prev, entries, commit });
    refused(raft(append(EntryId::new(HUGE, 1), vec![], Index(0)), None));
    refused(raft(append(EntryId::ZERO, vec![entry], Index(0)), None));
    refused(raft(append(EntryId::ZERO, vec![], Index(u64::MAX)), None));

    let reading = ClockReading { estimate_ms: Some(HUGE), wall_ms: 0 };
    refused(raft(Message::Outdated, Some(reading)));
    refused(forwarded(0, Reply::Done, EntryId::new(1, HUGE)));
    let outdated = Message::Outdated;
    let envelope = Envelope { from: FROM, to: TO, term: Term(HUGE), message: outdated };
    refused(PeerMessage::Raft { envelope, clock: None });
}

#[test]
fn commands_are_not_copied() {
    let bytes = BytesMut::from(&encoded(&raft(append(), None))[..]);
    let range = bytes.as_ptr_range();
    let mut input = bytes;
    let message = decode_frame(&endpoints(), LIMIT, &mut input).unwrap().unwrap();
    let PeerMessage::Raft { envelope, .. } = message else { panic!("not a Raft message") };
    let Message::Append(append) = envelope.message else { panic!("not an append") };
    let Payload::Command(command) = &append.entries[1].payload else { panic!("not a command") };
    assert!(range.contains(&command.as_ptr()));
}

#[test]
fn large_messages_have_their_own_connection() {
    for (name, frame) in every_message() {
        let expected = match name {
            "append" | "forward" | "forwarded" => LinkClass::Entries,
            name if name.starts_with("snapshot") => LinkClass::Snapshot,
            _ => LinkClass::Urgent,
        };
        assert_eq!(LinkClass::of(&frame), expected, "{name}");
    }
}

fn an_id() -> impl Strategy<Value = EntryId> {
    (0..1_u64 << 62, 0..1_u64 << 62).prop_map(|(term, index)| EntryId::new(term, index))
}

fn an_entry() -> impl Strategy<Value = Entry> {
    let payload = prop_oneof![
        Just(Payload::Noop),
        proptest::collection::vec(any::<u8>(), 0..100).prop_map(|b| Payload::Command(b.into())),
    ];
    (an_id(), payload).prop_map(|(id, payload)| Entry { id, payload })
}

fn a_message() -> impl Strategy<Value = PeerMessage> {
    let index = || (0..1_u64 << 62).prop_map(Index);
    let clock = proptest::option::of(
        (proptest::option::of(0..1_u64 << 62), 0..1_u64 << 62)
            .prop_map(|(estimate_ms, wall_ms)| ClockReading { estimate_ms, wall_ms }),
    );
    let entries = proptest::collection::vec(an_entry(), 0..5);
    let message = prop_oneof![
        (an_id(), entries, index()).prop_map(|(prev, entries, commit)| Message::Append(Append {
            prev,
            entries,
            commit
        })),
        (any::<u64>(), index(), 0..1_000_000_u64).prop_map(|(round, commit, us)| {
            Message::Heartbeat(Heartbeat { round, commit, promise: Duration::from_micros(us) })
        }),
        (any::<u64>(), index(), index(), index(), any::<[bool; 2]>()).prop_map(
            |(round, matched, received, durable, [has_room, is_serving])| {
                Message::HeartbeatResponse(HeartbeatResponse {
                    round,
                    matched,
                    received,
                    durable,
                    has_room,
                    is_serving,
                })
            }
        ),
        (index(), an_id())
            .prop_map(|(at, hint)| Message::AppendResponse(AppendResponse::Rejected { at, hint })),
    ];

    let raft = (message, clock, 0..1_u64 << 62).prop_map(|(message, clock, term)| {
        let envelope = Envelope { from: FROM, to: TO, term: Term(term), message };
        PeerMessage::Raft { envelope, clock }
    });
    let answered = (any::<u64>(), an_id(), ".{0,20}").prop_map(|(id, applied, text)| {
        forwarded(id, Reply::Error(crate::request::ErrorKind::Busy, text), applied)
    });
    let bytes = proptest::collection::vec(any::<u8>(), 0..100);
    let chunk = (an_id(), any::<u64>(), bytes).prop_map(|(last, offset, bytes)| {
        PeerMessage::Snapshot(SnapshotMessage::Chunk { last, offset, bytes: bytes.into() })
    });
    prop_oneof![raft, answered, chunk]
}

proptest! {
    #![proptest_config(crate::properties::cases(256))]

    #[test]
    fn messages_survive_encoding_and_decoding(message in a_message()) {
        prop_assert_eq!(decoded(&encoded(&message)), Ok(Some(message)));
    }

    #[test]
    fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut input = BytesMut::from(&bytes[..]);
        let _ = decode_frame(&endpoints(), LIMIT, &mut input);
        let _ = Hello::decode(&mut BytesMut::from(&bytes[..]));
        let _ = Welcome::decode(&mut BytesMut::from(&bytes[..]));
    }

    /// With a correct checksum, random bytes reach the decoding of the fields.
    #[test]
    fn random_fields_never_panic(
        kind in 0_u8..64,
        fields in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let body = [&[kind][..], &fields].concat();
        let mut bytes = (body.len() as u32).to_le_bytes().to_vec();
        bytes.extend(endpoints().checksum(&body).to_le_bytes());
        bytes.extend(body);
        prop_assert_ne!(decoded(&bytes), Err(PeerError::Checksum));
    }
}

#[test]
fn a_large_forward_is_not_copied_and_is_checksummed_in_pieces_at_both_ends() {
    use crate::request::{Many, Verb};
    let names: Vec<_> = (0..=255).map(|byte| [byte; LARGE_FRAME_BYTES / 256]).collect();
    let many = Many::new(Verb::Delete, 1, names.iter().map(|name| &name[..])).unwrap();
    let list = many.list().clone();
    let request = Request::run(Command::Many(many));
    let message = PeerMessage::Forward(Forward { follows: Some(6), ..forward_of(request) });

    let mut frame = LargeFrame::of(&endpoints(), &message).unwrap();
    assert!(frame.advance(LARGE_FRAME_BYTES).is_none());
    let parts = frame.advance(LARGE_FRAME_BYTES).unwrap();
    assert_eq!(parts[1].as_ptr(), list.as_ptr());
    let mut bytes = parts.concat();
    assert_eq!(bytes.len(), frame.size_bytes());

    let mut decoder = FrameDecoder::new(endpoints(), 4 * LIMIT);
    let mut input = BytesMut::new();
    let mut receive = |bytes: &[u8]| {
        bytes.chunks(99_991).find_map(|piece| {
            input.extend_from_slice(piece);
            decoder.decode(&mut input).transpose()
        })
    };
    assert!((0..2).all(|_| receive(&bytes) == Some(Ok(message.clone()))));
    bytes[1000] ^= 1;
    assert!(receive(&bytes) == Some(Err(PeerError::Checksum)));
}
