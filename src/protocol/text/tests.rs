//! Requests and replies as bytes, limits, and invalid lines.

use super::*;
use crate::request::{Failure, Item};

fn one(answer: Answer) -> Reply {
    Reply::Answers(vec![answer])
}

fn item(value: &'static [u8]) -> Reply {
    one(Answer::Item(Some(Item { value: Bytes::from_static(value), version: 7 })))
}

fn set(key: &'static str, value: &'static str) -> Request {
    Request::run(Command::set(Key::new(key), value))
}

fn get(key: &'static str) -> Request {
    Request::run(Command::Get(Key::new(key)))
}

fn ttl(key: &'static str) -> Request {
    Request::run(Command::Ttl(Key::new(key)))
}

fn delete(key: &'static str) -> Request {
    Request::run(Command::Delete(Key::new(key)))
}

fn expire(key: &'static str, ms: u64) -> Request {
    Request::run(Command::Expire { key: Key::new(key), expiry: Expiry::AfterMs(ms) })
}

fn join(name: &str, peer_address: &str) -> Request {
    Request::Join { name: name.to_owned(), peer_address: peer_address.to_owned() }
}

/// A line, the request that it stands for, the reply of the node, and what the client gets.
fn exchanges() -> Vec<(&'static str, Request, Reply, &'static str)> {
    let stored = || one(Answer::Stored { version: 9 });
    vec![
        ("SET k v\n", set("k", "v"), stored(), "Success\n"),
        ("SET k v\r\n", set("k", "v"), stored(), "Success\n"),
        ("set \t k \t two words \r\n", set("k", "two words "), stored(), "Success\n"),
        (" SeT k \u{e4}\n", set("k", "\u{e4}"), stored(), "Success\n"),
        ("SET k a v\r\r\n", set("k", "a v\r"), stored(), "Success\n"),
        ("GET k\n", get("k"), item(b"two words"), "two words\n"),
        ("get k \r\n", get("k"), item(b""), "\n"),
        ("GET /foo\n", get("/foo"), one(Answer::Item(None)), "\n"),
        (
            "GET k\n",
            get("k"),
            item(b"a\nb"),
            "ERR the value has a line feed: read it with another protocol\n",
        ),
        ("DEL k\n", delete("k"), one(Answer::Integer(1)), "Success\n"),
        ("DEL k\n", delete("k"), one(Answer::Integer(0)), "Success\n"),
        ("TTL k\n", ttl("k"), one(Answer::Ttl(Ttl::Ms(2000))), "2\n"),
        ("TTL k\n", ttl("k"), one(Answer::Ttl(Ttl::Ms(2001))), "3\n"),
        ("TTL k\n", ttl("k"), one(Answer::Ttl(Ttl::Ms(1))), "1\n"),
        ("TTL k\n", ttl("k"), one(Answer::Ttl(Ttl::Never)), "-1\n"),
        ("TTL k\n", ttl("k"), one(Answer::Ttl(Ttl::Absent)), "-2\n"),
        ("EXPIRE k 10\n", expire("k", 10_000), one(Answer::Integer(1)), "Success\n"),
        ("EXPIRE k -1\n", expire("k", 0), one(Answer::Integer(1)), "Success\n"),
        ("EXPIRE k 10\n", expire("k", 10_000), one(Answer::Integer(0)), "ERR no such key\n"),
        (
            "EXPIRE k 10\n",
            expire("k", 10_000),
            one(Answer::Failed(Failure::InvalidExpiry)),
            "ERR invalid expire time\n",
        ),
        ("JOIN node2 127.0.0.1:1112\n", join("node2", "127.0.0.1:1112"), Reply::Done, "Success\n"),
        ("join node2 :4001\r\n", join("node2", ":4001"), Reply::Done, "Success\n"),
        ("LEAVE node2\n", Request::Leave { name: "node2".into() }, Reply::Done, "Success\n"),
        ("PING\r\n", Request::Ping, Reply::Pong, "+PONG\r\n"),
        ("ping\n", Request::Ping, Reply::Pong, "+PONG\r\n"),
    ]
}

/// Lines that the codec answers itself.
const LOCAL: &[(&str, &str)] = &[
    ("\n", "message must atleast have command, key or nodeID and remoteAddr\n"),
    (" \t \r\n", "message must atleast have command, key or nodeID and remoteAddr\n"),
    ("SET\n", "message must atleast have command, key or nodeID and remoteAddr\n"),
    ("GET \r\n", "message must atleast have command, key or nodeID and remoteAddr\n"),
    ("JOIN\n", "message must atleast have command, key or nodeID and remoteAddr\n"),
    ("NONSENSE\n", "message must atleast have command, key or nodeID and remoteAddr\n"),
    ("SET k\n", "SET message must have key and value\n"),
    ("set k  \r\n", "SET message must have key and value\n"),
    ("JOIN node2\n", "JOIN message must have nodeID and remoteAddr\n"),
    ("NONSENSE k\n", "Invalid command in message\n"),
    ("POSTS k\n", "Invalid command in message\n"),
    ("GET a b\n", "ERR too many words\n"),
    ("DEL a b\n", "ERR too many words\n"),
    ("PING a\n", "ERR too many words\n"),
    ("JOIN a b c\n", "ERR too many words\n"),
    ("EXPIRE k\n", "ERR EXPIRE message must have key and seconds\n"),
    ("EXPIRE k soon\n", "ERR seconds must be an integer\n"),
    ("EXPIRE k 9223372036854775807\n", "ERR invalid expire time\n"),
    ("HELP\n", HELP),
];

fn decode_one(codec: &mut TextCodec, line: impl AsRef<[u8]>) -> Decoded {
    let mut input = BytesMut::from(line.as_ref());
    let decoded = codec.decode(&mut input).unwrap().expect("a complete line");
    assert!(input.is_empty(), "{:?}", String::from_utf8_lossy(line.as_ref()));
    decoded
}

fn encoded(codec: &mut TextCodec, reply: &Reply) -> String {
    let mut output = BytesMut::new();
    codec.encode(reply, &mut output);
    String::from_utf8(output.to_vec()).unwrap()
}

#[test]
fn requests_are_decoded_and_replies_encoded() {
    for (line, request, reply, expected) in exchanges() {
        let mut codec = TextCodec::default();
        assert_eq!(decode_one(&mut codec, line), Decoded::Request(request), "{line:?}");
        assert_eq!(encoded(&mut codec, &reply), expected, "{line:?}");
    }
}

#[test]
fn invalid_lines_and_help_are_answered_without_the_node() {
    for (line, expected) in LOCAL {
        let decoded = decode_one(&mut TextCodec::default(), line);
        assert_eq!(decoded, Decoded::EncodedReply(Bytes::from(*expected)), "{line:?}");
    }

    let Decoded::EncodedReply(why) = decode_one(&mut TextCodec::default(), b"LEAVE \xff\n") else {
        panic!("a request")
    };
    assert_eq!(why, "ERR a name is not UTF-8\n");
}

#[test]
fn keys_and_values_are_any_bytes() {
    let decoded = decode_one(&mut TextCodec::default(), b"SET \xff\0 \x80 \0\n");
    let Decoded::Request(Request::Run { batch, .. }) = decoded else { panic!("not a run") };
    let Command::Set { key, value, .. } = &batch.commands[0] else { panic!("not a set") };
    assert_eq!((&key.name[..], &value[..]), (&b"\xff\0"[..], &b"\x80 \0"[..]));
}

#[test]
fn the_rest_of_a_line_is_not_copied() {
    let mut input = BytesMut::from("SET key a value\n");
    let range = input.as_ptr_range();
    let decoded = TextCodec::default().decode(&mut input).unwrap().unwrap();
    let Decoded::Request(Request::Run { batch, .. }) = decoded else { panic!("not a run") };
    let Command::Set { key, value, .. } = &batch.commands[0] else { panic!("not a set") };
    assert!(range.contains(&key.name.as_ptr()) && range.contains(&value.as_ptr()));
}

#[test]
fn an_error_is_one_line() {
    let lines = [
        (ErrorKind::NoLeader, "ERR no leader, not applied\n"),
        (ErrorKind::Unknown, "ERR unknown: may or may not have been applied\n"),
        (ErrorKind::OutOfMemory, "ERR out of memory\n"),
        (ErrorKind::DiskFull, "ERR disk full\n"),
        (ErrorKind::Busy, "ERR busy\n"),
        (ErrorKind::Refused, "ERR the   reason\n"),
        (ErrorKind::Invalid, "ERR the   reason\n"),
        (ErrorKind::NotServing, "ERR the   reason\n"),
    ];

    for line in ["SET k v\n", "GET k\n", "TTL k\n", "EXPIRE k 1\n", "LEAVE a\n", "PING\n"] {
        for (kind, expected) in lines {
            let mut codec = TextCodec::default();
            decode_one(&mut codec, line);
            let reply = Reply::Error(kind, "the \r\nreason".to_owned());
            assert_eq!(encoded(&mut codec, &reply), expected, "{line:?}");
        }
    }
}

/// A client must never get `Success` for a write that may have failed.
#[test]
fn an_unexpected_reply_is_an_unknown_outcome() {
    for line in ["SET k v\n", "DEL k\n", "EXPIRE k 1\n", "GET k\n", "PING\n"] {
        for reply in [Reply::GuardFailed, Reply::Answers(Vec::new()), one(Answer::Done)] {
            let mut codec = TextCodec::default();
            decode_one(&mut codec, line);
            let expected = "ERR unknown: may or may not have been applied\n";
            assert_eq!(encoded(&mut codec, &reply), expected, "{line:?}: {reply:?}");
        }
    }

    let mut codec = TextCodec::default();
    decode_one(&mut codec, "SET k v\n");
    assert!(encoded(&mut codec, &one(Answer::NotStored { version: 1 })).starts_with("ERR "));
}

#[test]
fn quit_ends_the_connection() {
    let mut codec = TextCodec::default();
    decode_one(&mut codec, "GET k\n");
    assert!(!codec.ends_connection());
    let decoded = decode_one(&mut codec, "quit\r\n");
    assert_eq!(decoded, Decoded::EncodedReply(Bytes::from("Success\n")));
    assert!(codec.ends_connection());
}

/// The codec answers some lines itself. The replies of the node still match their requests.
#[test]
fn replies_match_their_requests_in_a_pipeline() {
    let mut codec = TextCodec::default();
    for line in ["PING\n", "GET a\n", "\n", "SET a b\n", "NONSENSE a\n", "TTL a\n"] {
        decode_one(&mut codec, line);
    }

    let replies =
        [Reply::Pong, item(b"1"), one(Answer::Stored { version: 1 }), one(Answer::Ttl(Ttl::Never))];
    let written: Vec<_> = replies.iter().map(|reply| encoded(&mut codec, reply)).collect();
    assert_eq!(written, ["+PONG\r\n", "1\n", "Success\n", "-1\n"]);
}

/// Decodes everything. Returns the requests, and the error after them.
fn decode_all(bytes: &[u8]) -> (Vec<Decoded>, Option<ProtocolError>) {
    let mut codec = TextCodec::default();
    let mut input = BytesMut::from(bytes);
    let mut decoded = Vec::new();
    loop {
        match codec.decode(&mut input) {
            Ok(Some(next)) => decoded.push(next),
            Ok(None) => return (decoded, None),
            Err(error) => return (decoded, Some(error)),
        }
    }
}

#[test]
fn a_line_can_have_64_kib() {
    let line = |length: usize| {
        let mut line = b"SET k ".to_vec();
        line.resize(length, b'v');
        line
    };
    let (decoded, error) = decode_all(&[&line(MAX_LINE_BYTES)[..], b"\nPING\n"].concat());
    assert_eq!((decoded.len(), error), (2, None));

    for rest in [&b"\n"[..], b"\r\n", b"vvv"] {
        let too_long = [b"GET a\n", &line(MAX_LINE_BYTES + 1)[..], rest].concat();
        let (decoded, error) = decode_all(&too_long);
        assert_eq!(decoded, [Decoded::Request(get("a"))]);
        let mut output = BytesMut::new();
        TextCodec::default().farewell(&error.expect("the line is too long"), &mut output);
        assert_eq!(output, "ERR line too long\n");
    }
}

#[test]
fn values_over_a_limit_get_an_error() {
    let limits = Limits { key_bytes: 2, value_bytes: 3, name_bytes: 4, ..Limits::default() };
    for (line, expected) in [
        ("GET abc\n", "ERR key of 3 is over the limit of 2\n"),
        ("SET ab abcd\n", "ERR value of 4 is over the limit of 3\n"),
        ("JOIN abcde a\n", "ERR name of 5 is over the limit of 4\n"),
        ("JOIN a abcde\n", "ERR address of 5 is over the limit of 4\n"),
    ] {
        let decoded = decode_one(&mut TextCodec::new(limits), line);
        assert_eq!(decoded, Decoded::EncodedReply(Bytes::from(expected)));
    }

    let decoded = decode_one(&mut TextCodec::new(limits), "SET ab abc\n");
    assert_eq!(decoded, Decoded::Request(set("ab", "abc")));
}

/// `GET /a b HTTP/1.1` looks like the text protocol. The header lines after it, and the body that a
/// web page has chosen, must not be executed.
#[test]
fn lines_of_a_browser_are_not_executed() {
    for trap in ["POST /key HTTP/1.1\r\n", "post a\n", "Host: example\r\n", "HOST:x\n"] {
        let stream = format!("GET a\n{trap}SET stolen 1\n");
        let (decoded, error) = decode_all(stream.as_bytes());
        assert_eq!(decoded, [Decoded::Request(get("a"))]);
        let mut output = BytesMut::new();
        TextCodec::default().farewell(&error.expect("the line is refused"), &mut output);
        assert!(output.is_empty());
    }
}
