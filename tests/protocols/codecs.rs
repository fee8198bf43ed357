//! Properties that hold for every codec. There are no sockets: a state machine executes the
//! requests at once.

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use raftcache::fsm::{self, Action, Fsm, Proposal};
use raftcache::protocol::binary::{BinaryCodec, encode_request};
use raftcache::protocol::http::HttpCodec;
use raftcache::protocol::resp::RespCodec;
use raftcache::protocol::text::TextCodec;
use raftcache::protocol::{Codec, Decoded, Limits, Protocol, Recognition, recognise};
use raftcache::request::{
    Answer, Batch, Command, Condition, ErrorKind, Expiry, Key, Operation, Reply, Request,
};

use crate::client::{Client, all};
use crate::counted_memory::peak_memory;
use crate::suite::{Call, Exchange, Outcome, scenarios};

/// A node that serves one connection. It has no log, no sockets and no clock.
struct Node {
    limits: Limits,
    /// Set once the first bytes have chosen the protocol.
    codec: Option<Box<dyn Codec>>,
    data: Fsm,
    index: u64,
    output: BytesMut,
    /// Why the node closed the connection.
    closed: Option<String>,
    /// The most memory that it took to decode a request.
    peak_memory: usize,
}

impl Node {
    fn new(limits: Limits) -> Self {
        let (data, output) = (Fsm::new(fsm::Limits::default()), BytesMut::new());
        Self { limits, codec: None, data, index: 0, output, closed: None, peak_memory: 0 }
    }

    /// Decodes and answers all complete requests in `input`.
    fn receive(&mut self, input: &mut BytesMut) {
        while self.closed.is_none() {
            let Some(codec) = &mut self.codec else {
                match recognise(input) {
                    Recognition::NeedMore => return,
                    Recognition::Close(reason) => self.closed = Some(reason.to_string()),
                    Recognition::Protocol(protocol) => {
                        self.codec = Some(codec_of(protocol, self.limits))
                    }
                }
                continue;
            };
            let (decoded, memory) = peak_memory(|| codec.decode(input));
            self.peak_memory = self.peak_memory.max(memory);
            if codec.ends_connection() {
                self.closed = Some("the request ends the connection".to_owned());
            }
            match decoded {
                Ok(None) => return,
                Ok(Some(decoded)) => self.answer(decoded),
                Err(error) => {
                    codec.farewell(&error, &mut self.output);
                    self.closed = Some(error.to_string());
                }
            }
        }
    }

    fn answer(&mut self, decoded: Decoded) {
        let mut reply = match decoded {
            Decoded::EncodedReply(bytes) | Decoded::DelayedReply(_, bytes) => {
                return self.output.extend_from_slice(&bytes);
            }
            Decoded::NoReply => return,
            Decoded::Reply(reply) => reply,
            Decoded::Request(request) => self.execute(request),
        };
        loop {
            let codec = self.codec.as_mut().expect("the codec has decoded a request");
            match codec.encode(&reply, &mut self.output) {
                None => return,
                Some(more) => reply = self.execute(more),
            }
        }
    }

    fn execute(&mut self, request: Request) -> Reply {
        match request {
            Request::Ping => Reply::Pong,
            Request::Run { batch, .. } if !batch.is_write() => self.data.query(&batch, 0),
            Request::Run { batch, session, .. } => self.apply(Action::Run { batch, session }),
            Request::OpenSession => self.apply(Action::OpenSession(0)),
            Request::Members => Reply::Members(Vec::new()),
            Request::Status => Reply::Status(Box::default()),
            Request::Join { .. } | Request::Leave { .. } | Request::Transfer { .. } => Reply::Done,
            other => Reply::Error(ErrorKind::Refused, format!("not supported here: {other:?}")),
        }
    }

    fn apply(&mut self, action: Action) -> Reply {
        self.index += 1;
        self.data.apply(self.index, &Proposal { stamp_ms: 1_000_000, action })
    }

    fn run(&mut self, commands: Vec<Command>) -> Outcome {
        let batch = Batch::all(commands);
        match self.execute(Request::Run { batch, consistency: Default::default(), session: None }) {
            Reply::Answers(answers) => {
                Outcome::Answers(answers.into_iter().map(without_version).collect())
            }
            other => panic!("{other:?}"),
        }
    }
}

fn without_version(mut answer: Answer) -> Answer {
    match &mut answer {
        Answer::Stored { version } | Answer::NotStored { version } => *version = 0,
        Answer::Item(Some(item)) => item.version = 0,
        _ => {}
    }
    answer
}

fn codec_of(protocol: Protocol, limits: Limits) -> Box<dyn Codec> {
    match protocol {
        Protocol::Binary => Box::new(BinaryCodec::new(limits)),
        Protocol::Resp => Box::new(RespCodec::new(limits, 1, 1)),
        Protocol::Http => Box::new(HttpCodec::new(limits)),
        Protocol::Text => Box::new(TextCodec::new(limits)),
    }
}

/// Delivers bytes in pieces of these sizes, in turn. Returns what the node sent, why it closed the
/// connection, a hash of its data, and the memory that decoding took.
fn deliver(
    limits: Limits,
    mut bytes: &[u8],
    sizes: &[usize],
) -> ((BytesMut, Option<String>, u64), usize) {
    let (mut node, mut input) = (Node::new(limits), BytesMut::new());
    for &size in sizes.iter().cycle() {
        let Some(piece) = bytes.split_off(..size.min(bytes.len())).filter(|p| !p.is_empty()) else {
            break;
        };
        input.extend_from_slice(piece);
        node.receive(&mut input);
    }
    ((node.output, node.closed, node.data.contents_hash()), node.peak_memory)
}

/// Limits that random requests often exceed.
const SMALL_LIMITS: Limits = Limits {
    key_bytes: 8,
    value_bytes: 16,
    name_bytes: 4,
    batch_commands: 2,
    request_bytes: 64,
    reply_bytes: 128,
};

/// The most memory that decoding may take. A command of one or two bytes takes a hundred in memory,
/// and the reply to COMMAND, which the decoder creates, is long.
fn memory_limit(bytes: usize) -> usize {
    (256 << 10) + 128 * bytes
}

/// A random change to a stream of bytes.
#[derive(Debug, Clone)]
struct Damage {
    at: Index,
    /// Whether the change is near the beginning, where the lengths are.
    early: bool,
    removed: usize,
    added: &'static [u8],
}

/// Bytes that change the meaning of those around them.
const INSERTIONS: [&[u8]; 18] = [
    b"",
    b"\r\n",
    b"\n",
    b"\r",
    b" ",
    b"\0",
    b"-1",
    b"0",
    b"99999999",
    b"1048576",
    b"16777216",
    b"\xff\xff\xff\xff",
    b"\xff\xff\xff\x7f",
    b"\x10\x27\0\0",
    b"*",
    b"$",
    b"\"",
    b"%f",
];

fn any_damage() -> impl Strategy<Value = Damage> {
    (any::<Index>(), any::<bool>(), 0..5usize, select(&INSERTIONS[..]))
        .prop_map(|(at, early, removed, added)| Damage { at, early, removed, added })
}

impl Damage {
    fn apply(&self, bytes: &mut Vec<u8>) {
        let reach = if self.early { bytes.len().min(12) } else { bytes.len() };
        let at = self.at.index(reach + 1);
        let end = bytes.len().min(at + self.removed);
        bytes.splice(at..end, self.added.iter().copied());
    }
}

/// Two calls of an operation, in each protocol that has operations.
fn operations() -> Vec<Vec<u8>> {
    let words = ["INCREX", "k", "BYFLOAT", "1.5", "UBOUND", "2", "SATURATE", "EX", "9"];
    let operation = Command::Operation(Operation::parse(0, &words.map(Bytes::from)).unwrap());
    let mut binary = BytesMut::new();
    encode_request(&Request::run(operation), &Limits::default(), &mut binary).unwrap();
    let resp = format!("*1\r\n$4\r\nPING\r\n{}\r\n", words.join(" "));
    let http = format!("POST /v1/commands/{} HTTP/1.1\r\nHost: n\r\n\r\n", words.join("/"));
    [&binary[..], resp.as_bytes(), http.as_bytes()].map(|call| call.repeat(2)).into()
}

#[test]
fn an_operation_has_the_same_effect_in_each_protocol() {
    for stream in operations() {
        let mut node = Node::new(Limits::default());
        node.receive(&mut stream[..].into());
        let Reply::Answers(answers) = node.execute(Request::run(Command::Get(Key::new("k"))))
        else {
            panic!("GET has failed")
        };
        let is_saturated = matches!(&answers[0], Answer::Item(Some(item)) if item.value == "2");
        assert!(is_saturated, "{}: {:?} {:?}", stream.escape_ascii(), node.output, node.closed);
    }
}

/// Requests of the suite and fragments of requests in random order, half of the time damaged.
/// Purely random bytes would rarely get past the first check.
fn any_stream() -> impl Strategy<Value = Vec<u8>> {
    let requests = |client: &dyn Client| {
        let scenarios = scenarios("p", "leader");
        let exchanges = scenarios.iter().flat_map(|scenario| &scenario.exchanges);
        let requests = exchanges.filter_map(|exchange| crate::encode(client, exchange));
        requests.filter(|request| request.len() < 1 << 10).collect::<Vec<_>>()
    };
    let one_protocol = |client: &'static dyn Client| {
        let part = prop_oneof![
            3 => select(requests(client)),
            3 => select(client.fragments()),
            1 => vec(prop_oneof![4 => Just(0), 2 => 0..20u8, 1 => any::<u8>()], 1..8),
        ];
        vec(part, 1..12).prop_map(|parts| [client.handshake(), parts.concat()].concat())
    };
    let streams = proptest::strategy::Union::new(all().map(one_protocol));
    let streams = prop_oneof![9 => streams, 1 => select(operations())];
    let damages = prop_oneof![Just(Vec::new()), vec(any_damage(), 1..4)];
    (streams, damages).prop_map(|(mut bytes, damages)| {
        damages.iter().for_each(|damage| damage.apply(&mut bytes));
        bytes
    })
}

/// One of a few keys, so that many commands use the same key.
fn any_key() -> impl Strategy<Value = Key> {
    let name = select(vec!["k", "other", "", "two words", "\u{e4}/%\r\n"]);
    (prop_oneof![9 => Just(0), 1 => Just(3u8)], name)
        .prop_map(|(db, name)| Key { db, name: name.into() })
}

fn any_value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        vec(any::<u8>(), 0..40).prop_map(Bytes::from),
        "[a-z0-9 ]{0,9}".prop_map(Bytes::from),
        any::<i64>().prop_map(|number| number.to_string().into()),
    ]
}

fn any_expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        Just(Expiry::Never),
        Just(Expiry::Keep),
        (1..1u64 << 40).prop_map(Expiry::AfterMs),
        (1..1u64 << 30).prop_map(|seconds| Expiry::AfterMs(seconds * 1000)),
        (1..1u64 << 50).prop_map(Expiry::AtMs),
    ]
}

fn any_condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        4 => Just(Condition::Always),
        1 => Just(Condition::IfAbsent),
        1 => Just(Condition::IfPresent),
        1 => any_value().prop_map(Condition::IfValue),
        1 => any_value().prop_map(Condition::UnlessValue),
        1 => (0..3u64).prop_map(Condition::IfVersion),
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    let set = (any_key(), any_value(), any_expiry(), any_condition());
    prop_oneof![
        3 => any_key().prop_map(Command::Get),
        1 => any_key().prop_map(Command::Exists),
        1 => any_key().prop_map(Command::Ttl),
        2 => (any_key(), any_value()).prop_map(|(key, value)| crate::suite::set(&key, value)),
        3 => set.prop_map(|(key, value, expiry, condition)| Command::Set { key, value, expiry, condition }),
        1 => any_key().prop_map(Command::Delete),
        1 => (any_key(), any_expiry()).prop_map(|(key, expiry)| Command::Expire { key, expiry }),
        1 => (any_key(), any::<i64>()).prop_map(|(key, by)| Command::Increment { key, by }),
        1 => (any_key(), any_value()).prop_map(|(key, value)| Command::Append { key, value }),
        1 => Just(Command::Count { db: 3 }),
        1 => Just(Command::Clear { db: Some(3) }),
    ]
}

/// Mostly one command, sometimes several.
fn any_commands() -> impl Strategy<Value = Vec<Command>> {
    let gets = vec(any_key().prop_map(Command::Get), 2..5);
    let set = (any_key(), any_value()).prop_map(|(key, value)| crate::suite::set(&key, value));
    prop_oneof![
        8 => any_command().prop_map(|command| vec![command]),
        1 => vec(any_command(), 2..5),
        1 => gets,
        1 => vec(set, 2..5),
    ]
}

/// Sends batches in one protocol and compares each reply, and the data, with a state machine that
/// executes the same batches directly. What the protocol doesn't support is executed directly on
/// both sides.
fn compare_with_model(client: &'static dyn Client, batches: &[Vec<Command>]) {
    let (mut node, mut model) = (Node::new(Limits::default()), Node::new(Limits::default()));
    node.receive(&mut BytesMut::from(&client.handshake()[..]));
    node.output.clear();
    for commands in batches {
        let outcome = model.run(commands.clone());
        let exchange = Exchange { name: String::new(), call: Call::Run(commands.clone()), outcome };
        let Some(request) = crate::encode(client, &exchange) else {
            node.run(commands.clone());
            continue;
        };
        let mut input = BytesMut::from(&request[..]);
        node.receive(&mut input);
        assert_eq!((input.len(), &node.closed), (0, &None), "not decoded: {commands:?}");
        let output = node.output.split();
        let (received, length) = client.decode(&exchange.call, &output).expect("a complete reply");
        assert_eq!(length, output.len(), "more than one reply: {}", output.escape_ascii());
        assert_eq!(
            received,
            crate::visible_outcome(client, &exchange).unwrap(),
            "{}",
            client.name()
        );
        assert_eq!(
            node.data.contents_hash(),
            model.data.contents_hash(),
            "{}: {commands:?}",
            client.name()
        );
    }
}

proptest! {
    #![proptest_config(crate::properties::cases(256))]

    #[test]
    fn all_protocols_agree_with_the_state_machine(batches in vec(any_commands(), 1..12)) {
        all().into_iter().for_each(|client| compare_with_model(client, &batches));
    }
}

proptest! {
    // Most random byte streams end early with an error, so this takes many cases.
    #![proptest_config(crate::properties::cases(8192))]

    #[test]
    fn it_does_not_matter_how_requests_are_cut(
        bytes in any_stream(),
        sizes in vec(1..40usize, 1..20),
        limits in select(vec![Limits::default(), SMALL_LIMITS]),
    ) {
        let (whole, memory) = deliver(limits, &bytes, &[usize::MAX]);
        prop_assert!(memory <= memory_limit(bytes.len()), "{memory} for {}", bytes.len());
        for sizes in [&sizes[..], &[1]] {
            let (pieces, memory) = deliver(limits, &bytes, sizes);
            prop_assert_eq!(&pieces, &whole);
            prop_assert!(memory <= memory_limit(bytes.len()), "{memory} for {}", bytes.len());
        }
    }
}

/// Fails if a new protocol doesn't take part in these tests.
#[test]
fn every_protocol_has_a_client() {
    let scenarios = scenarios("p", "leader");
    let first = |client: &dyn Client| {
        let exchanges = scenarios.iter().flat_map(|scenario| &scenario.exchanges);
        exchanges.filter_map(|exchange| crate::encode(client, exchange)).next().unwrap()
    };
    let found = all().map(|client| recognise(&first(client)));
    for protocol in Protocol::ALL {
        assert!(found.contains(&Recognition::Protocol(protocol)), "{}", protocol.name());
    }
}

/// A header of a few bytes must not make the node allocate megabytes.
#[test]
fn a_declared_length_allocates_nothing() {
    let openings: [&[u8]; 10] = [
        b"\x01\x01\0\0\0k\0\0\0\x01",
        b"\x02\0\0\x01\0",
        b"\x12\0\0\0\x02",
        b"\x1a\x05\0\0\0\0\x10\x27\0\0",
        b"*1048576\r\n",
        b"*1048576\r\n$1\r\nk\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16777216\r\n",
        b"PUT /v1/keys/k HTTP/1.1\r\nHost: n\r\nContent-Length: 16777216\r\n\r\n",
        b"PUT /v1/keys/k HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\nffffff\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: 33554432\r\n\r\n{",
    ];
    for bytes in openings {
        for sizes in [1, usize::MAX] {
            let (_, memory) = deliver(Limits::default(), bytes, &[sizes]);
            assert!(memory < 16 << 10, "{memory} bytes for {}", bytes.escape_ascii());
        }
    }
}
