//! The golden bytes, limits, and invalid input.
//!
//! `binary_golden.txt` has the bytes that clients in other languages are tested against. Here, each
//! of its lines has a request or a reply as a Rust value, in the same order. Encoding and decoding
//! must both agree with it.

use bytes::BufMut;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::encode::opcode_of_batch;
use super::*;
use crate::request::security::{LoginMode, Password, PasswordHash, Rule, Security, SecurityChange};
use crate::request::{
    Answer, Batch, Consistency, ErrorKind, Failure, Guard, Item, MemberInfo, RoleName,
    SessionStamp, Status, Ttl, Value,
};

const GOLDEN: &str = include_str!("../binary_golden.txt");

/// A line of the file: `kind | name | hex | description`.
struct Line {
    kind: &'static str,
    name: &'static str,
    bytes: Vec<u8>,
}

fn golden(kind: &str) -> Vec<Line> {
    let lines = GOLDEN.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse = |line: &'static str| {
        let columns: Vec<_> = line.split('|').map(str::trim).collect();
        assert_eq!(columns.len(), 4, "{line}");
        Line { kind: columns[0], name: columns[1], bytes: unhex(columns[2]) }
    };
    lines.map(parse).filter(|line| line.kind == kind).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.as_bytes().chunks(2).map(byte).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn key(name: &'static str) -> Key {
    Key::new(name)
}

fn set(name: &'static str, value: &'static str) -> Command {
    set_with(name, value, Expiry::Never, Condition::Always)
}

fn set_with(
    name: &'static str,
    value: &'static str,
    expiry: Expiry,
    condition: Condition,
) -> Command {
    Command::Set { key: key(name), value: bytes(value), expiry, condition }
}

fn batch(commands: Vec<Command>) -> Request {
    run(Batch::all(commands), Consistency::Linearizable, None)
}

fn run(batch: Batch, consistency: Consistency, session: Option<SessionStamp>) -> Request {
    Request::Run { batch, consistency, session }
}

/// The requests of the file, in its order.
fn requests() -> Vec<(&'static str, Request)> {
    let one = Request::run;
    let join =
        || Request::Join { name: "node2".to_owned(), peer_address: "127.0.0.1:1112".to_owned() };
    let stale = |command| run(Batch::of(command), Consistency::Stale, None);
    let stamp = Some(SessionStamp { session: 7, sequence: 1 });
    let k = || key("K_0");
    let in_db_15 = Key { db: 15, name: bytes("K_0") };
    let guards = vec![
        Guard { key: key("a"), version: 9 },
        Guard { key: Key { db: 1, name: bytes("b") }, version: 0 },
    ];

    vec![
        ("classic-set", one(set("K_0", "V_0"))),
        ("classic-set", one(set_with("Foo", "Bar", Expiry::AfterMs(2000), Condition::Always))),
        ("classic-set", one(set("", ""))),
        ("classic-get", one(Command::Get(k()))),
        ("classic-join", join()),
        ("ping", Request::Ping),
        ("get", one(Command::Get(k()))),
        ("get", stale(Command::Get(in_db_15))),
        ("set", one(set("K_0", "V_0"))),
        ("set", one(set_with("K_0", "", Expiry::Keep, Condition::IfAbsent))),
        ("set", one(set_with("K_0", "V", Expiry::AfterMs(1500), Condition::IfPresent))),
        ("set", one(set_with("K_0", "V", Expiry::AtMs(1 << 40), Condition::IfValue(bytes("U"))))),
        ("set", one(set_with("K_0", "V", Expiry::Never, Condition::IfVersion(258)))),
        ("del", one(Command::Delete(k()))),
        ("exists", one(Command::Exists(k()))),
        ("expire", one(Command::Expire { key: k(), expiry: Expiry::AfterMs(1500) })),
        ("persist", one(Command::Expire { key: k(), expiry: Expiry::Never })),
        ("ttl", one(Command::Ttl(k()))),
        ("incrby", one(Command::Increment { key: k(), by: -2 })),
        ("mget", batch(vec![Command::Get(key("a")), Command::Get(key("b"))])),
        ("mset", batch(vec![set("a", "1"), set("b", "2")])),
        ("count", one(Command::Count { db: 0 })),
        ("clear", one(Command::Clear { db: Some(3) })),
        ("clear", one(Command::Clear { db: None })),
        (
            "batch",
            run(
                Batch { guards, commands: vec![set("a", "1"), Command::Get(key("b"))] },
                Consistency::Linearizable,
                None,
            ),
        ),
        (
            "batch-all",
            batch(vec![
                Command::Get(key("a")),
                Command::Exists(key("a")),
                Command::Ttl(key("a")),
                Command::Count { db: 0 },
                set("a", "1"),
                Command::Delete(key("a")),
                Command::Expire { key: key("a"), expiry: Expiry::AfterMs(1) },
                Command::Expire { key: key("a"), expiry: Expiry::Never },
                Command::Increment { key: key("a"), by: 1 },
                Command::Clear { db: None },
            ]),
        ),
        ("session", Request::OpenSession),
        ("stamped-set", run(Batch::of(set("K_0", "V_0")), Consistency::Linearizable, stamp)),
        (
            "stamped-mset",
            run(Batch::all(vec![set("a", "1"), set("b", "2")]), Consistency::Linearizable, stamp),
        ),
        ("join", join()),
        ("leave", Request::Leave { name: "node2".to_owned() }),
        ("members", Request::Members),
        ("transfer", Request::Transfer { to: Some("node2".to_owned()) }),
        ("transfer", Request::Transfer { to: None }),
        ("status", Request::Status),
        ("auth", Request::Login { user: "app".to_owned(), password: Password(bytes("pw")) }),
    ]
}

fn members() -> Vec<MemberInfo> {
    let member = |name: &str, node, last: char, voter, leader| MemberInfo {
        name: name.to_owned(),
        node,
        peer_address: format!("h:400{last}"),
        client_address: format!("h:300{last}"),
        voter,
        leader,
        durable: None,
    };
    vec![member("n1", 1, '1', true, true), member("n2", u128::MAX, '2', false, false)]
}

fn status_info() -> Status {
    Status {
        name: "n1".to_owned(),
        node: 1,
        cluster: 2,
        role: RoleName::Leader,
        leader: Some("n1".to_owned()),
        term: 3,
        last: 14,
        durable: 13,
        commit: 12,
        applied: 11,
        log_bytes: 1 << 20,
        keys: 10,
        memory_bytes: 4096,
        memory_limit_bytes: 1 << 30,
        state_hash: u64::MAX,
        log_time_ms: 1_700_000_000_000,
        clock_offset_ms: -5,
        members: members(),
        warnings: vec!["disk is slow".to_owned()],
    }
}

fn one(answer: Answer) -> Reply {
    Reply::Answers(vec![answer])
}

fn item(value: &'static str, version: u64) -> Answer {
    Answer::Item(Some(Item { value: bytes(value), version }))
}

/// The replies of the file, in its order. The name is that of the request.
fn replies() -> Vec<(&'static str, Reply)> {
    let error = |kind, text: &str| Reply::Error(kind, text.to_owned());
    let stored = |version| Answer::Stored { version };
    let classic_error = || error(ErrorKind::Unknown, "the classic reply gives no reason");
    vec![
        ("classic-set", one(stored(0))),
        ("classic-set", classic_error()),
        ("classic-get", one(item("V_0", 0))),
        ("classic-get", one(Answer::Item(None))),
        ("classic-get", classic_error()),
        ("classic-join", Reply::Done),
        ("classic-join", classic_error()),
        ("ping", Reply::Pong),
        ("get", one(item("V_0", 7))),
        ("get", one(Answer::Item(None))),
        ("set", one(stored(7))),
        ("set", one(Answer::NotStored { version: 6 })),
        ("set", one(Answer::Failed(Failure::InvalidExpiry))),
        ("set", error(ErrorKind::Invalid, "why")),
        ("set", error(ErrorKind::NoLeader, "why")),
        ("set", error(ErrorKind::Unknown, "why")),
        ("set", error(ErrorKind::OutOfMemory, "why")),
        ("set", error(ErrorKind::DiskFull, "why")),
        ("set", error(ErrorKind::Busy, "why")),
        ("set", error(ErrorKind::SessionExpired, "why")),
        ("set", error(ErrorKind::Refused, "why")),
        ("set", error(ErrorKind::NotServing, "why")),
        ("del", one(Answer::Integer(1))),
        ("exists", one(Answer::Integer(0))),
        ("expire", one(Answer::Integer(1))),
        ("persist", one(Answer::Integer(0))),
        ("ttl", one(Answer::Ttl(Ttl::Ms(1500)))),
        ("ttl", one(Answer::Ttl(Ttl::Never))),
        ("ttl", one(Answer::Ttl(Ttl::Absent))),
        ("incrby", one(Answer::Integer(-2))),
        ("incrby", one(Answer::Failed(Failure::NotAnInteger))),
        ("incrby", one(Answer::Failed(Failure::Overflow))),
        ("mget", Reply::Answers(vec![item("1", 7), Answer::Item(None)])),
        ("mset", Reply::Answers(vec![stored(8), stored(8)])),
        ("count", one(Answer::Integer(258))),
        ("clear", one(Answer::Done)),
        ("batch", Reply::Answers(vec![stored(8), item("2", 7)])),
        ("batch", Reply::GuardFailed),
        (
            "batch-all",
            Reply::Answers(vec![
                item("1", 7),
                Answer::Integer(1),
                Answer::Ttl(Ttl::Never),
                Answer::Integer(2),
                stored(8),
                Answer::Integer(1),
                Answer::Integer(0),
                Answer::Integer(0),
                Answer::Failed(Failure::NotAnInteger),
                Answer::Done,
            ]),
        ),
        ("session", Reply::SessionOpened { session: 7 }),
        ("stamped-set", one(stored(7))),
        ("stamped-mset", Reply::Answers(vec![stored(8), stored(8)])),
        ("join", Reply::Done),
        ("leave", error(ErrorKind::Refused, "why")),
        ("members", Reply::Members(members())),
        ("transfer", Reply::Done),
        ("status", Reply::Status(Box::new(status_info()))),
        ("auth", Reply::Done),
        ("auth", error(ErrorKind::WrongPassword, "why")),
        ("set", error(ErrorKind::NoAuth, "why")),
        ("set", error(ErrorKind::NoPermission, "why")),
    ]
}

fn encode(name: &str, request: &Request) -> (BytesMut, Awaited) {
    let mut output = BytesMut::new();
    let awaited = if name.starts_with("classic") {
        encode_classic(request, &mut output).unwrap()
    } else {
        encode_request(request, &Limits::default(), &mut output).unwrap()
    };
    (output, awaited)
}

/// What the node and the client remember about the first request with this name.
fn formats_of(name: &str) -> (ReplyFormat, Awaited) {
    let (_, request) = requests().into_iter().find(|(of, _)| *of == name).unwrap();
    let (mut bytes, awaited) = encode(name, &request);
    let mut codec = BinaryCodec::default();
    codec.decode(&mut bytes).unwrap().unwrap();
    (codec.reply_formats[0], awaited)
}

#[test]
fn golden_requests_are_encoded_and_decoded() {
    let lines = golden("request");
    let names: Vec<_> = lines.iter().map(|line| line.name).collect();
    assert_eq!(names, requests().iter().map(|(name, _)| *name).collect::<Vec<_>>());
    for (line, (name, request)) in lines.iter().zip(requests()) {
        let (encoded, _) = encode(name, &request);
        assert_eq!(hex(&encoded), hex(&line.bytes), "{name} {request:?}");

        let mut input = BytesMut::from(&line.bytes[..]);
        let decoded = BinaryCodec::default().decode(&mut input).unwrap().unwrap();
        assert_eq!(decoded, Decoded::Request(request));
        assert!(input.is_empty(), "{name} leaves bytes over");
    }
}

#[test]
fn golden_replies_are_encoded_and_decoded() {
    let lines = golden("reply");
    let names: Vec<_> = lines.iter().map(|line| line.name).collect();
    assert_eq!(names, replies().iter().map(|(name, _)| *name).collect::<Vec<_>>());
    for (line, (name, reply)) in lines.iter().zip(replies()) {
        let (format, awaited) = formats_of(name);
        let mut output = BytesMut::new();
        format.write(&reply, &Limits::default(), &mut output);
        assert_eq!(hex(&output), hex(&line.bytes), "{name} {reply:?}");

        let limits = Limits::default();
        for length in 0..output.len() {
            let mut part = BytesMut::from(&output[..length]);
            assert_eq!(decode_reply(&awaited, &limits, &mut part), Ok(None), "{name}, {length}");
        }
        assert_eq!(decode_reply(&awaited, &limits, &mut output), Ok(Some(reply)));
        assert!(output.is_empty(), "{name} leaves bytes over");
    }
}

/// `INCREX k LBOUND 0 UBOUND 9`, as the opening comment of `decode.rs` shows it.
const INCREX: &str = "0f 45000000 00 0000 01000000 00010000006b 34000000 00
    01000000000000000000000000000000 00000000000000000000000000000000
    09000000000000000000000000000000 00 01 00";

#[test]
fn an_operation_is_sent_alone_in_a_batch_and_stamped() {
    let args = ["INCREX", "k", "LBOUND", "0", "UBOUND", "9"].map(Bytes::from);
    let increx = Command::Operation(operation::Operation::parse(0, &args).unwrap());
    assert_eq!(hex(&encode("operation", &Request::run(increx.clone())).0), hex(&unhex(INCREX)));

    let stamp = Some(SessionStamp { session: 1, sequence: 2 });
    for (count, session) in [(1, None), (2, None), (1, stamp), (2, stamp)] {
        let batch = Batch::all(vec![increx.clone(); count]);
        let request = Request::Run { batch, consistency: Consistency::Linearizable, session };
        let mut codec = BinaryCodec::default();
        let mut bytes = BytesMut::new();
        let limits = Limits::default();
        let awaited = encode_request(&request, &limits, &mut bytes).unwrap();
        assert_eq!(codec.decode(&mut bytes), Ok(Some(Decoded::Request(request))));

        let reply = Reply::Answers(vec![Answer::Value(Value::Integer(1)); count]);
        codec.encode(&reply, &mut bytes);
        assert_eq!(decode_reply(&awaited, &limits, &mut bytes), Ok(Some(reply)));
    }
}

#[test]
fn an_invalid_operation_is_refused_and_the_connection_goes_on() {
    // The offsets are those of the type, the number, the database, the kind and the lower bound.
    for at in [6, 7, 12, 22, 39] {
        let mut codec = BinaryCodec::default();
        let mut input = BytesMut::from(&unhex(INCREX).repeat(2)[..]);
        input[at] = 0xff;
        let refused = codec.decode(&mut input).unwrap().unwrap();
        assert!(matches!(refused, Decoded::Reply(Reply::Error(ErrorKind::Invalid, _))), "{at}");
        assert!(matches!(codec.decode(&mut input), Ok(Some(Decoded::Request(_)))));
        assert_eq!(codec.reply_formats.len(), 2);
    }
}

/// The code of y3cache sends 04 for JOIN, though its description says 03.
#[test]
fn join_has_two_opcodes() {
    let mut line = golden("request").into_iter().find(|line| line.name == "classic-join").unwrap();
    line.bytes[0] = 4;
    let mut input = BytesMut::from(&line.bytes[..]);
    let mut codec = BinaryCodec::default();
    let decoded = codec.decode(&mut input).unwrap().unwrap();
    assert!(matches!(decoded, Decoded::Request(Request::Join { .. })));
    assert_eq!(codec.reply_formats, [ReplyFormat::ClassicStatus]);
}

#[test]
fn keys_and_values_are_not_copied() {
    let request = Request::run(set_with("k", "value", Expiry::Never, Condition::Always));
    for name in ["classic-set", "set"] {
        let (mut input, _) = encode(name, &request);
        let range = input.as_ptr_range();
        let decoded = BinaryCodec::default().decode(&mut input).unwrap().unwrap();
        let Decoded::Request(Request::Run { batch, .. }) = decoded else { panic!("not a run") };
        let Command::Set { key, value, .. } = &batch.commands[0] else { panic!("not a set") };
        assert!(range.contains(&key.name.as_ptr()) && range.contains(&value.as_ptr()));
    }
}

/// The error for an invalid request.
fn decode_error(hex: &str) -> ProtocolError {
    let mut input = BytesMut::from(&unhex(hex)[..]);
    match BinaryCodec::default().decode(&mut input) {
        Ok(Some(decoded)) => panic!("{hex} is decoded as {decoded:?}"),
        Ok(None) => panic!("{hex} is incomplete"),
        Err(error) => error,
    }
}

/// A negative length must not crash a node, and a length of 2 GiB must not allocate as much. Both
/// are errors before the rest of the request arrives.
#[test]
fn impossible_lengths_end_the_connection() {
    let over = |hex| assert!(matches!(decode_error(hex), ProtocolError::OverLimit { .. }), "{hex}");
    over("01 ffffffff");
    over("01 01000001");
    over("01 01000000 61 ffffffff");
    over("01 01000000 61 01000001");
    over("02 00000080");
    over("03 ffffffff");
    over("04 00000000 ffffff7f");
    over("10 ffffffff");
    over("12 01000002");
    over("1f06 ffffffff");

    // Lengths and counts inside a frame: a key, a value, keys, guards, commands, a name.
    over("13 05000000 00 ffffffff");
    over("12 0b000000 00 01000000 61 01000001 00");
    over("1a 05000000 00 ffffffff");
    over("1e 05000000 00 11270000");
    over("1e 09000000 00 00000000 ffffffff");
    over("1f04 04000000 01040000");
}

#[test]
fn fields_must_fill_their_frame_exactly() {
    let malformed =
        |hex| assert!(matches!(decode_error(hex), ProtocolError::Malformed(_)), "{hex}");
    malformed("10 01000000 00");
    malformed("13 05000000 00 01000000");
    malformed("13 06000000 00 00000000 00");
    malformed("1a 05000000 00 01000000");
    malformed("11 06000000 02 00 00000000");
    malformed("15 06000000 00 00000000 04");
    malformed("12 0b000000 00 00000000 00000000 00 05");
    malformed("1f01 01000000 00");

    // A name that is not UTF-8.
    malformed("1f04 05000000 01000000 ff");
    malformed("03 01000000 ff 00000000");
}

#[test]
fn unknown_opcodes_end_the_connection() {
    let known = |opcode| matches!(opcode, 1..=4 | 0x0f..=0x15 | 0x17..=0x1f);
    for opcode in (0..=u8::MAX).filter(|&opcode| !known(opcode)) {
        assert_eq!(decode_error(&hex(&[opcode])), ProtocolError::UnknownOpcode(opcode));
    }
    assert_eq!(decode_error("1f00"), ProtocolError::UnknownOpcode(0));
    assert_eq!(decode_error("1f21"), ProtocolError::UnknownOpcode(0x21));

    // A batch can't contain an MGET, and a stamped request can't contain another.
    assert_eq!(
        decode_error("1e 0b000000 00 00000000 01000000 1a 00"),
        ProtocolError::UnknownOpcode(0x1a)
    );
    let stamped = "0100000000000000 0100000000000000";
    assert_eq!(
        decode_error(&format!("1f02 11000000 {stamped} 1f")),
        ProtocolError::UnknownOpcode(0x1f)
    );
}

#[test]
fn an_unknown_database_gets_an_error() {
    for hex in ["13 05000000 10 00000000", "1c 02000000 00 10", "1d 01000000 fe"] {
        let mut input = BytesMut::from(&unhex(hex)[..]);
        let mut codec = BinaryCodec::default();
        let decoded = codec.decode(&mut input).unwrap().unwrap();
        let Decoded::Reply(reply) = decoded else { panic!("{hex} is a request") };
        let mut output = BytesMut::new();
        codec.encode(&reply, &mut output);
        assert_eq!(output[0], status::ERROR);
    }
}

#[test]
fn classic_replies_have_no_reason() {
    let failures = [
        Reply::Error(ErrorKind::NoLeader, "no leader".to_owned()),
        one(Answer::NotStored { version: 1 }),
        Reply::GuardFailed,
    ];
    for reply in failures {
        let mut output = BytesMut::new();
        ReplyFormat::ClassicStatus.write(&reply, &Limits::default(), &mut output);
        ReplyFormat::ClassicValue.write(&reply, &Limits::default(), &mut output);
        assert_eq!(hex(&output), "020200000000");
    }
}

#[test]
fn requests_over_a_limit_are_not_sent() {
    let limits = Limits { key_bytes: 2, batch_commands: 2, ..Limits::default() };
    let mut output = BytesMut::from(&b"before"[..]);
    let gets =
        |names: &[&'static str]| batch(names.iter().map(|name| Command::Get(key(name))).collect());
    for request in [gets(&["abc"]), gets(&["a", "abc"]), gets(&["a", "b", "c"])] {
        assert!(encode_request(&request, &limits, &mut output).is_err());
        assert_eq!(output, &b"before"[..]);
    }

    let tight = Limits { request_bytes: 7, ..limits };
    assert!(encode_request(&gets(&["a"]), &tight, &mut output).is_ok());
    assert!(encode_request(&gets(&["ab"]), &tight, &mut output).is_err());
}

#[test]
fn unsupported_commands_are_not_sent() {
    let later = Expiry::LaterMs(5);
    let set = Command::Set {
        key: key("a"),
        value: "v".into(),
        expiry: later,
        condition: Condition::Always,
    };
    let chain = Command::Chain { tests: vec![], then: vec![] };
    for command in [set, Command::Expire { key: key("a"), expiry: later }, chain] {
        let mut output = BytesMut::new();
        let result = encode_request(&batch(vec![command]), &Limits::default(), &mut output);
        assert_eq!((result.unwrap_err(), &output[..]), (ProtocolError::Unspoken, &b""[..]));
    }
}

#[test]
fn a_reply_over_the_limit_becomes_an_error() {
    let limits = Limits { reply_bytes: 100, ..Limits::default() };
    let answers = |count| Reply::Answers(vec![item("0123456789", 1); count]);
    let awaited = Awaited::List(vec![reply::Form::Item; 3]);
    let mut output = BytesMut::new();
    ReplyFormat::List.write(&answers(3), &limits, &mut output);
    assert_eq!(decode_reply(&awaited, &limits, &mut output), Ok(Some(answers(3))));

    ReplyFormat::List.write(&answers(4), &limits, &mut output);
    let reply = decode_reply(&awaited, &limits, &mut output).unwrap();
    assert!(matches!(reply, Some(Reply::Error(ErrorKind::Unknown, _))));
}

/// Clients skip fields that a later version has appended, and refuse another version byte.
#[test]
fn later_versions_can_extend_members_and_status() {
    let payload = |put: &dyn Fn(&mut BytesMut)| {
        let mut output = BytesMut::new();
        put(&mut output);
        output
    };
    let mut grown = payload(&|output| info::put_status(output, &status_info()));
    grown.put_slice(b"newer");
    assert_eq!(info::status(grown.clone().freeze()), Ok(status_info()));
    grown[0] = 2;
    assert!(info::status(grown.freeze()).is_err());

    let member = payload(&|output| info::put_members(output, &members()[..1]));
    let mut record = member[9..].to_vec();
    record.push(1);
    let mut grown = BytesMut::from(&[1, 1, 0, 0, 0][..]);
    crate::util::encoding::put_bytes(&mut grown, &record);
    assert_eq!(info::members(grown.freeze()), Ok(members()[..1].to_vec()));

    let known = [MemberInfo { durable: Some(9), ..members().remove(0) }];
    let told = payload(&|output| info::put_members(output, &known));
    assert_eq!(told[9..], [&member[9..member.len() - 1], &[7, 9, 0, 0, 0, 0, 0, 0, 0]].concat());
    assert_eq!(info::members(told.freeze()), Ok(known.to_vec()));
}

#[test]
fn an_unknown_status_is_an_unknown_outcome() {
    let mut input = BytesMut::from(&unhex("2a 01000000 21")[..]);
    let reply = decode_reply(&formats_of("set").1, &Limits::default(), &mut input);
    assert_eq!(reply, Ok(Some(Reply::Error(ErrorKind::Unknown, "!".to_owned()))));
}

fn any_bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..12).prop_map(Bytes::from)
}

fn any_key() -> impl Strategy<Value = Key> {
    (0..16u8, any_bytes()).prop_map(|(db, name)| Key { db, name })
}

fn any_expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        Just(Expiry::Never),
        Just(Expiry::Keep),
        any::<u64>().prop_map(Expiry::AfterMs),
        any::<u64>().prop_map(Expiry::AtMs),
    ]
}

fn any_condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        Just(Condition::Always),
        Just(Condition::IfAbsent),
        Just(Condition::IfPresent),
        any_bytes().prop_map(Condition::IfValue),
        any::<u64>().prop_map(Condition::IfVersion),
    ]
}

fn any_operation() -> impl Strategy<Value = Command> {
    (any_key(), select(&["BYINT", "BYFLOAT", "UBOUND"]), any::<i64>()).prop_map(
        |(key, option, n)| {
            let args = ["INCREX".into(), key.name, option.into(), n.to_string().into()];
            Command::Operation(operation::Operation::parse(key.db, &args).unwrap())
        },
    )
}

fn any_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::Integer),
        any_bytes().prop_map(Value::Bytes),
        "[0-9]{1,4}".prop_map(Value::Double),
        ".{0,4}".prop_map(Value::Status),
        ".{0,4}".prop_map(Value::Error),
    ];
    leaf.prop_recursive(4, 16, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::List),
            vec(inner.clone(), 0..3).prop_map(Value::Set),
            vec((inner.clone(), inner), 0..3).prop_map(Value::Map),
        ]
    })
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        any_operation(),
        any_key().prop_map(Command::Get),
        any_key().prop_map(Command::Exists),
        any_key().prop_map(Command::Ttl),
        (0..16u8).prop_map(|db| Command::Count { db }),
        (any_key(), any_bytes(), any_expiry(), any_condition()).prop_map(
            |(key, value, expiry, condition)| Command::Set { key, value, expiry, condition }
        ),
        (any_key(), any_bytes()).prop_map(|(key, value)| Command::set(key, value)),
        any_key().prop_map(Command::Delete),
        (any_key(), any_expiry()).prop_map(|(key, expiry)| Command::Expire { key, expiry }),
        (any_key(), any::<i64>()).prop_map(|(key, by)| Command::Increment { key, by }),
        proptest::option::of(0..16u8).prop_map(|db| Command::Clear { db }),
    ]
}

fn any_batch() -> impl Strategy<Value = Batch> {
    let guard = (any_key(), any::<u64>()).prop_map(|(key, version)| Guard { key, version });
    let guards = prop_oneof![3 => Just(Vec::new()), 1 => vec(guard, 0..3)];
    let commands = prop_oneof![
        vec(any_command(), 0..5),
        vec(any_key().prop_map(Command::Get), 1..4),
        vec(any_command(), 1..2),
    ];
    (guards, commands).prop_map(|(guards, commands)| Batch { guards, commands })
}

/// Only writes have a stamp. Only reads and BATCH have a consistency.
fn any_run() -> impl Strategy<Value = Request> {
    let stamp = proptest::option::of(any::<(u64, u64)>());
    (any_batch(), any::<bool>(), stamp).prop_map(|(batch, stale, stamp)| {
        let stamp = stamp.map(|(session, sequence)| SessionStamp { session, sequence });
        let session = stamp.filter(|_| batch.is_write());
        let free = !batch.is_write() || opcode_of_batch(&batch) == Ok(op::BATCH);
        let stale = stale && free;
        let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
        Request::Run { batch, consistency, session }
    })
}

fn any_request() -> impl Strategy<Value = Request> {
    let name = "[a-zä]{1,8}";
    prop_oneof![
        8 => any_run(),
        1 => (name, name).prop_map(|(name, peer_address)| Request::Join { name, peer_address }),
        1 => name.prop_map(|name| Request::Leave { name }),
        1 => proptest::option::of(name).prop_map(|to| Request::Transfer { to }),
        1 => prop_oneof![
            Just(Request::Ping),
            Just(Request::OpenSession),
            Just(Request::Members),
            Just(Request::Status),
        ],
    ]
}

fn any_item() -> impl Strategy<Value = Answer> {
    let item = (any_bytes(), any::<u64>()).prop_map(|(value, version)| Item { value, version });
    proptest::option::of(item).prop_map(Answer::Item)
}

/// A possible answer to a command.
fn any_answer(command: &Command) -> BoxedStrategy<Answer> {
    let failure = select(vec![Failure::NotAnInteger, Failure::Overflow, Failure::InvalidExpiry]);
    let answer = match command {
        Command::Get(_) => any_item().boxed(),
        Command::Set { .. } => prop_oneof![
            any::<u64>().prop_map(|version| Answer::Stored { version }),
            any::<u64>().prop_map(|version| Answer::NotStored { version }),
        ]
        .boxed(),
        Command::Ttl(_) => prop_oneof![
            Just(Answer::Ttl(Ttl::Absent)),
            Just(Answer::Ttl(Ttl::Never)),
            (1..=i64::MAX as u64).prop_map(|ms| Answer::Ttl(Ttl::Ms(ms))),
        ]
        .boxed(),
        Command::Operation(_) => any_value().prop_map(Answer::Value).boxed(),
        Command::Clear { .. } => Just(Answer::Done).boxed(),
        _ => any::<i64>().prop_map(Answer::Integer).boxed(),
    };
    prop_oneof![4 => answer, 1 => failure.prop_map(Answer::Failed)].boxed()
}

fn any_failure() -> impl Strategy<Value = Reply> {
    use ErrorKind::*;
    let kinds = vec![
        Invalid,
        NoLeader,
        Unknown,
        OutOfMemory,
        DiskFull,
        Busy,
        SessionExpired,
        Refused,
        NotServing,
    ];
    let error = (select(kinds), ".{0,20}").prop_map(|(kind, why)| Reply::Error(kind, why));
    prop_oneof![9 => error, 1 => Just(Reply::GuardFailed)]
}

/// A request and a possible reply.
fn any_exchange() -> impl Strategy<Value = (Request, Reply)> {
    any_request().prop_flat_map(|request| {
        let reply = match &request {
            Request::Run { batch, .. } => {
                let answers: Vec<_> = batch.commands.iter().map(any_answer).collect();
                answers.prop_map(Reply::Answers).boxed()
            }
            Request::Ping => Just(Reply::Pong).boxed(),
            Request::OpenSession => {
                any::<u64>().prop_map(|session| Reply::SessionOpened { session }).boxed()
            }
            Request::Members => Just(Reply::Members(members())).boxed(),
            Request::Status => Just(Reply::Status(Box::new(status_info()))).boxed(),
            // JOIN, LEAVE and TRANSFER.
            _ => Just(Reply::Done).boxed(),
        };
        (Just(request), prop_oneof![3 => reply, 1 => any_failure()])
    })
}

/// Bytes with many small numbers, because random lengths are almost always over a limit.
fn any_input() -> impl Strategy<Value = Vec<u8>> {
    let small = || prop_oneof![4 => Just(0u8), 2 => 0..20u8, 1 => any::<u8>()];
    (proptest::option::of(0..0x20u8), vec(small(), 0..80)).prop_map(|(first, mut rest)| {
        rest.splice(0..0, first);
        rest
    })
}

#[test]
fn peek_keys_finds_the_keys_of_gets() {
    let gets = [(0, "a"), (3, ""), (0, "longer")];
    let in_db = |(db, name)| Command::Get(Key { db, name: bytes(name) });
    let mut input = BytesMut::new();
    for command in gets.map(in_db).into_iter().chain([set("b", "c"), in_db(gets[0])]) {
        input.unsplit(encode("", &batch(vec![command])).0);
    }

    let keys = |input| decode::keys_of_gets(input).collect::<Vec<_>>();
    let expected = gets.map(|(db, name)| (db, name.as_bytes()));
    assert_eq!(keys(&input), expected, "the list ends at another command");
    for end in 0..input.len() {
        assert!(expected.starts_with(&keys(&input[..end])), "{end}");
    }

    let names = BinaryCodec::default().peek_keys(&input).names;
    assert_eq!(names[..], [b"a"], "the list ends at another database");
}

proptest! {
    #![proptest_config(crate::properties::cases(256))]

    #[test]
    fn requests_survive_encoding_and_decoding(request in any_request()) {
        let (mut input, _) = encode("", &request);
        let decoded = BinaryCodec::default().decode(&mut input).unwrap().unwrap();
        prop_assert_eq!(decoded, Decoded::Request(request));
        prop_assert!(input.is_empty());
    }

    #[test]
    fn replies_survive_encoding_and_decoding((request, reply) in any_exchange()) {
        let (mut input, awaited) = encode("", &request);
        let mut codec = BinaryCodec::default();
        codec.decode(&mut input).unwrap();

        let mut output = BytesMut::new();
        let limits = Limits::default();
        codec.encode(&reply, &mut output);
        for length in 0..output.len() {
            let mut part = BytesMut::from(&output[..length]);
            prop_assert_eq!(decode_reply(&awaited, &limits, &mut part), Ok(None));
        }
        prop_assert_eq!(decode_reply(&awaited, &limits, &mut output), Ok(Some(reply)));
        prop_assert!(output.is_empty());
    }

    #[test]
    fn no_input_makes_a_client_panic(bytes in any_input(), which in any::<prop::sample::Index>()) {
        let all = replies();
        let (_, awaited) = formats_of(all[which.index(all.len())].0);
        let mut input = BytesMut::from(&bytes[..]);
        while let Ok(Some(_)) = decode_reply(&awaited, &Limits::default(), &mut input) {}
    }

    #[test]
    fn a_damaged_value_is_refused_or_is_the_encoding_of_another(
        value in any_value(),
        at in any::<prop::sample::Index>(),
        byte in prop_oneof![0..10u8, any::<u8>()],
    ) {
        use crate::util::encoding::{Reader, Wire};
        let mut damaged = Vec::new();
        value.encode(&mut damaged);
        *at.get_mut(&mut damaged) = byte;
        if let Ok(other) = Value::decode(&mut Reader::new(damaged.clone().into())) {
            let mut again = Vec::new();
            other.encode(&mut again);
            prop_assert!(damaged.starts_with(&again));
        }
    }

    /// A damaged reply is an error or another reply, but never a panic.
    #[test]
    fn no_damage_makes_a_client_panic(at in any::<prop::sample::Index>(), flip in 1..=u8::MAX) {
        for (line, (name, _)) in golden("reply").iter().zip(replies()) {
            let mut input = BytesMut::from(&line.bytes[..]);
            let at = at.index(input.len());
            input[at] ^= flip;
            let _ = decode_reply(&formats_of(name).1, &Limits::default(), &mut input);
        }
    }
}

/// Prints the golden lines as the code encodes them. Use it after a change of the format.
#[test]
#[ignore = "prints, checks nothing"]
fn print_golden() {
    for (name, request) in requests() {
        println!("request | {name} | {} |", hex(&encode(name, &request).0));
    }
    for (name, reply) in replies() {
        let mut output = BytesMut::new();
        formats_of(name).0.write(&reply, &Limits::default(), &mut output);
        println!("reply | {name} | {} |", hex(&output));
    }
}

#[test]
fn version_and_upgrade_have_the_bytes_of_the_reference() {
    use crate::request::{Upgrade, Version};
    use crate::util::format::{Format, Program};
    let program = Program { version: "0.2.0".to_owned(), reads: Format::V2 };
    let version = Reply::Version(Box::new(Version { program, format: Format::V1 }));
    let upgrade = Reply::Upgrade(Upgrade { from: Format::V1, to: Format::V2 });
    let table: [(_, &[u8], _, &[u8]); 2] = [
        (
            Request::Version,
            b"\x1f\x08\0\0\0\0",
            version,
            b"\x01\x0c\0\0\0\x01\x01\x02\x05\0\0\x000.2.0",
        ),
        (
            Request::Upgrade { check: true },
            b"\x1f\x09\x01\0\0\0\x01",
            upgrade,
            b"\x01\x02\0\0\0\x01\x02",
        ),
    ];

    for (request, request_bytes, reply, reply_bytes) in table {
        let mut codec = BinaryCodec::default();
        let limits = Limits::default();
        let mut bytes = BytesMut::new();
        let awaited = encode_request(&request, &limits, &mut bytes).unwrap();
        assert_eq!(bytes, request_bytes);
        assert_eq!(codec.decode(&mut bytes), Ok(Some(Decoded::Request(request))));

        codec.encode(&reply, &mut bytes);
        assert_eq!(bytes, reply_bytes);
        assert_eq!(decode_reply(&awaited, &limits, &mut bytes), Ok(Some(reply)));
    }
}

/// Only the Rust client sends these frames, so the file of golden bytes doesn't have them.
#[test]
fn the_frames_for_operators_have_the_documented_bytes() {
    use crate::request::{BackupChunk, BackupStep};
    let check = |request: Request, sent: &str, reply: Reply, received: &str| {
        let (mut input, awaited) = encode("", &request);
        assert_eq!(hex(&input), hex(&unhex(sent)));
        let mut codec = BinaryCodec::default();
        assert_eq!(codec.decode(&mut input), Ok(Some(Decoded::Request(request))));

        let mut output = BytesMut::new();
        codec.encode(&reply, &mut output);
        assert_eq!(hex(&output), hex(&unhex(received)));
        assert_eq!(decode_reply(&awaited, &Limits::default(), &mut output).unwrap(), Some(reply));
    };

    let security = Security {
        login: LoginMode::Optional,
        anonymous_clients: 2,
        anonymous_requests: 3,
        failed_logins: 4,
        requires_tls: true,
        certificate_days_left: Some(-1),
    };
    let reply = "01 23000000 01 0200000000000000 0300000000000000 0400000000000000 \
                 01 01 ffffffffffffffff";
    check(Request::Security, "1f0b 00000000", Reply::Security(security.into()), reply);

    let problem = crate::request::Problem::new([1, 2], crate::request::Severity::Warning, "a\n");
    let reply = format!("01 2a000000 01000000 02 01{0} 02{0} 01000000 61", "00".repeat(15));
    check(Request::Problems, "1f10 00000000", Reply::Problems(vec![problem]), &reply);

    let done = "01 00000000";
    let replace = Request::Replace { old: "b".to_owned(), peer_address: ":4".to_owned() };
    let sent = "1f0d 0b000000 01000000 62 02000000 3a34";
    check(replace, sent, Reply::Done, done);
    check(
        Request::Promote { name: "d".to_owned() },
        "1f11 05000000 01000000 64",
        Reply::Done,
        done,
    );
    let no_members = "01 05000000 01 00000000";
    check(Request::ReadReplicas, "1f12 00000000", Reply::Members(Vec::new()), no_members);
    let sent = "1f0e 0b000000 01000000 03000000 633a31";
    check(Request::Found { without: vec!["c:1".to_owned()] }, sent, Reply::Done, done);

    check(Request::Backup(BackupStep::Begin), "1f0f 01000000 00", Reply::Done, done);
    check(Request::Backup(BackupStep::Finish), "1f0f 01000000 02", Reply::Done, done);
    check(
        Request::Backup(BackupStep::Read(0)),
        "1f0f 09000000 01 0000000000000000",
        Reply::Backup(BackupChunk { size_bytes: 2, bytes: "hi".into() }.into()),
        "01 0e000000 0200000000000000 02000000 6869",
    );

    let rules = ["on", "%R~k", "+@read"].map(|rule| Rule::parse(rule.as_bytes()).unwrap().unwrap());
    for (change, fields) in [
        (
            SecurityChange::SetUser { name: "a".into(), rules: rules.into() },
            "1f000000 00 0100000061 03000000 0001 060100010000006b 0a01010400000072656164",
        ),
        (SecurityChange::DeleteUsers(vec!["a".into()]), "0a000000 01 01000000 0100000061"),
        (
            SecurityChange::OfferPassword(PasswordHash([7; 32])),
            &format!("21000000 02 {}", "07".repeat(32)),
        ),
        (SecurityChange::RequirePassword, "01000000 03"),
        (SecurityChange::NewNodeKey, "01000000 04"),
        (SecurityChange::RequireTls(true), "02000000 05 01"),
    ] {
        let sent = format!("1f0c {fields}");
        let received = "01 08000000 0000000000000000";
        check(Request::Secure(change), &sent, one(Answer::Integer(0)), received);
    }
}
