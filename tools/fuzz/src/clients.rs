//! The four protocols of clients. Requests, replies and the resulting data have to be the same
//! however the bytes are split, and each write has to survive its encoding for the log.
//!
//! The first byte of an input chooses the limits and the size of the pieces. The client sends the rest.

use bytes::BytesMut;
use raftcache::protocol::binary::{BinaryCodec, CasheCodec, encode_request};
use raftcache::protocol::http::HttpCodec;
use raftcache::protocol::plain_lines::{LineScanner, PlainLines};
use raftcache::protocol::resp::{RespCodec, find_declaration};
use raftcache::protocol::text::TextCodec;
use raftcache::protocol::{Codec, Limits, Recognition, recognise};

use crate::input::{from_hex, tagged};
use crate::node::Node;
use crate::samples;

/// The bit of the first byte that chooses limits which short inputs can exceed.
const HAS_SMALL_LIMITS: u8 = 0x80;

const SMALL_LIMITS: Limits = Limits {
    key_bytes: 8,
    value_bytes: 16,
    name_bytes: 4,
    batch_commands: 2,
    request_bytes: 64,
    reply_bytes: 128,
};

pub fn check_resp(input: &[u8]) {
    check_codec(input, |limits| RespCodec::new(limits, 1, 1));
}

pub fn check_binary(input: &[u8]) {
    check_codec(input, BinaryCodec::new);
    check_codec(input, CasheCodec::new);
}

pub fn check_http(input: &[u8]) {
    check_recognition(input);

    // Only a client on loopback has its host name checked.
    let is_loopback = true;
    check_codec(input, |limits| HttpCodec::of_client(limits, Default::default(), is_loopback));
}

pub fn check_text(input: &[u8]) {
    check_recognition(input);
    check_codec(input, TextCodec::new);
}

fn check_codec<C: Codec>(input: &[u8], new_codec: impl Fn(Limits) -> C) {
    let Some((&options, stream)) = input.split_first() else { return };
    let limits = if options & HAS_SMALL_LIMITS == 0 { Limits::default() } else { SMALL_LIMITS };
    let piece_bytes = usize::from(options & !HAS_SMALL_LIMITS) + 1;

    let serve = |piece_bytes: usize| {
        let mut node = Node::empty();
        let transcript = node.serve(new_codec(limits), stream, piece_bytes);
        (transcript, node.fsm.contents_hash())
    };
    assert_eq!(serve(usize::MAX), serve(piece_bytes), "the result depends on the pieces");
}

fn check_recognition(input: &[u8]) {
    let Some((&length, stream)) = input.split_first() else { return };
    let beginning = &stream[..stream.len().min(usize::from(length))];

    let early = recognise(beginning);
    if early != Recognition::NeedMore {
        assert_eq!(early, recognise(stream), "later bytes change the protocol");
    }

    let mut scanner = LineScanner::default();
    scanner.scan(beginning, PlainLines::Guess, usize::MAX);
    scanner.scan(stream, PlainLines::Guess, usize::MAX);
}

/// Makes an input that has the default limits, and pieces of three bytes.
fn seed(stream: impl AsRef<[u8]>) -> Vec<u8> {
    tagged(2, stream.as_ref())
}

/// Most seeds are inline commands, because a mutation of those needn't keep lengths right.
pub fn resp_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for commands in samples::SCENARIOS {
        seeds.push(seed(format!("{commands}\n")));
        seeds.push(seed(commands.lines().map(as_array).collect::<String>()));
    }
    for name in strings_in_reply("COMMAND LIST") {
        seeds.push(seed(examples_of(&name)));
    }
    seeds
}

fn as_array(command: &str) -> String {
    let bulks: Vec<_> =
        command.split(' ').map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
    format!("*{}\r\n{}", bulks.len(), bulks.concat())
}

fn strings_in_reply(command: &str) -> Vec<String> {
    let output = Node::empty().run(command).output;
    let reply = String::from_utf8_lossy(&output);
    reply.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned).collect()
}

/// Returns lines that create a key of a command's type, and call it with each of its options.
fn examples_of(name: &str) -> String {
    let declaration = find_declaration(name.as_bytes()).expect("a listed command is declared");
    let arity = declaration.arity.unsigned_abs() as usize;
    let mut args: Vec<_> = name.split('|').chain(["k"]).collect();
    args.resize(arity, "1");
    let shortest = args.join(" ");

    let mut lines = Vec::new();
    for pair in strings_in_reply(&format!("COMMAND DOCS {name}")).windows(2) {
        let value = pair[1].as_str();
        match pair[0].as_str() {
            "group" => {
                let sample = samples::VALUES.iter().find(|(group, _)| *group == value);
                lines.push(sample.map_or("SET k 1", |&(_, commands)| commands).to_owned());
            }
            "token" => lines.push(format!("{shortest} {value}\n{shortest} {value} 1")),
            _ => {}
        }
    }
    lines.push(shortest);
    lines.join("\n") + "\n"
}

pub fn binary_seeds() -> Vec<Vec<u8>> {
    const GOLDEN: &str = concat!(
        include_str!("../../../src/protocol/binary_golden.txt"),
        include_str!("../../../src/protocol/call_golden.txt"),
    );
    let requests = GOLDEN.lines().filter(|line| line.starts_with("request"));
    let frames = requests.filter_map(|line| line.split(" | ").find_map(from_hex));
    let mut seeds: Vec<_> = frames.map(seed).collect();

    for (request, _) in samples::exchanges() {
        let mut frame = BytesMut::new();
        if encode_request(&request, &Limits::default(), &mut frame).is_ok() {
            seeds.push(seed(frame));
        }
    }
    seeds
}

pub fn http_seeds() -> Vec<Vec<u8>> {
    let requests = [
        ("PUT /v1/keys/k%20?ttl=10s&nx&db=1", "Expect: 100-continue", "value"),
        ("PUT /v1/keys/k", "If-Match: \"1\", W/\"2\"", "value"),
        ("GET /v1/keys/k?consistency=stale", "If-None-Match: *", ""),
        ("HEAD http://localhost/v1/keys/k", "Authorization: Basic dTpw", ""),
        ("DELETE /v1/keys/k?version=7", "Authorization: Bearer p", ""),
        ("POST /v1/commands/hset/h/a", "Origin: http://localhost", "b"),
        ("POST /key", "Content-Type: application/json", r#"{"k":"v\u00e4","j":""}"#),
        ("POST /join", "Connection: close", r#"{"addr":"a:1","id":"a"}"#),
        ("POST /leave", "Connection: keep-alive", r#"{"id":"a"}"#),
        ("POST /api/v1/node", "Accept: */*", r#"{"addr":"a:1","node_id":"a"}"#),
        ("POST /api/v1/key/k/v", "Accept: text/html", ""),
    ];
    let chunked = "PUT /v1/keys/k HTTP/1.1\r\nHost: [::1]:1\r\nTransfer-Encoding: chunked\r\n\r\n\
                   2;a=\"b\"\r\nxy\r\n0\r\nA: b\r\n\r\n";

    let mut seeds = Vec::new();
    for (start, header, body) in requests {
        let head = format!("{start} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        seeds.push(seed(format!("{chunked}{request}")));
        seeds.push(seed(request));
    }
    for path in "key/k v1/commands ui status shards metrics slowlog health ready".split(' ') {
        seeds.push(seed(format!("GET /{path} HTTP/1.0\r\n\r\n")));
    }
    seeds
}

pub fn text_seeds() -> Vec<Vec<u8>> {
    vec![
        seed("SET k two words\r\nGET k\nEXPIRE k 10\nTTL k\nDEL k\n"),
        seed("SET k v EX 10 NX\nHost: a\n"),
        seed("PING\nAUTH u p\nJOIN a a:1\nLEAVE a\nHELP\nQUIT\n"),
    ]
}
