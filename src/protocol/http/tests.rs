//! Requests and responses as bytes, the framing of requests, limits, and invalid requests.

use bytes::BufMut;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::protocol::pieces;
use crate::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Expiry, Failure, Guard, Item, Key,
    MemberInfo, Request, RoleName, Status,
};

fn key(name: &'static str) -> Key {
    Key::new(name)
}

fn set_with(key: Key, value: &'static [u8], expiry: Expiry, condition: Condition) -> Request {
    let value = Bytes::from_static(value);
    Request::run(Command::Set { key, value, expiry, condition })
}

fn set(name: &'static str, value: &'static str) -> Request {
    set_with(key(name), value.as_bytes(), Expiry::Never, Condition::Always)
}

fn get(name: &'static str) -> Request {
    Request::run(Command::Get(key(name)))
}

fn stale(name: &'static str) -> Request {
    let batch = Batch::of(Command::Get(key(name)));
    Request::Run { batch, consistency: Consistency::Stale, session: None }
}

fn delete(name: &'static str) -> Request {
    Request::run(Command::Delete(key(name)))
}

fn delete_if(name: &'static str, version: u64) -> Request {
    let guards = vec![Guard { key: key(name), version }];
    let batch = Batch { guards, commands: vec![Command::Delete(key(name))] };
    Request::Run { batch, consistency: Consistency::Linearizable, session: None }
}

fn join(name: &str, peer_address: &str) -> Request {
    Request::Join { name: name.to_owned(), peer_address: peer_address.to_owned() }
}

fn leave(name: &str) -> Request {
    Request::Leave { name: name.to_owned() }
}

fn one(answer: Answer) -> Reply {
    Reply::Answers(vec![answer])
}

fn stored() -> Reply {
    one(Answer::Stored { version: 9 })
}

fn item(value: &'static [u8]) -> Reply {
    one(Answer::Item(Some(Item { value: Bytes::from_static(value), version: 7 })))
}

fn absent() -> Reply {
    one(Answer::Item(None))
}

fn removed(count: i64) -> Reply {
    one(Answer::Integer(count))
}

/// An HTTP/1.1 request without a body.
fn plain(line: &str) -> Vec<u8> {
    with(line, "", b"")
}

/// A request with a body, and with more headers.
fn with(line: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("{line} HTTP/1.1\r\nHost: node\r\n{headers}").into_bytes();
    if !body.is_empty() {
        bytes.extend(format!("Content-Length: {}\r\n", body.len()).as_bytes());
    }
    bytes.extend([b"\r\n", body].concat());
    bytes
}

fn chunked(line: &str, body: &str) -> Vec<u8> {
    with(line, &format!("Transfer-Encoding: chunked\r\n\r\n{body}"), b"")
        .strip_suffix(b"\r\n")
        .unwrap()
        .to_vec()
}

/// A response from its parts.
fn response(status: &str, headers: &[&str], body: &str) -> String {
    let mut text = format!("HTTP/1.1 {status}\r\nCache-Control: no-cache\r\n");
    for header in headers {
        text += &format!("{header}\r\n");
    }
    text + "\r\n" + body
}

fn of_type(status: &str, content_type: &str, extra: &[&str], body: &str) -> String {
    let content_type = format!("Content-Type: {content_type}");
    let length = format!("Content-Length: {}", body.len());
    response(status, &[&[&content_type[..], &length], extra].concat(), body)
}

fn text(body: &str) -> String {
    of_type("200 OK", "text/plain; charset=utf-8", &[], body)
}

fn json(status: &str, extra: &[&str], body: &str) -> String {
    of_type(status, "application/json", extra, body)
}

fn no_such_key() -> String {
    json("404 Not Found", &[], r#"{"message":"there is no such key","status":404}"#)
}

const ETAG_7: &str = "ETag: \"7\"";
const LINE: &str = "text/plain; charset=utf-8";
const RAW: &str = "application/octet-stream";

type Exchange = (Vec<u8>, Request, Reply, String);

/// Exchanges with plain values: the bytes of a request, the request that it stands for, the reply
/// of the node, and the response.
fn raw_exchanges() -> Vec<Exchange> {
    let put = |query: &str, headers: &str| with(&format!("PUT /v1/keys/k{query}"), headers, b"v");
    let set_k = |expiry, condition| set_with(key("k"), b"v", expiry, condition);
    let if_ = |condition| set_k(Expiry::Never, condition);
    let for_ms = |ms| set_k(Expiry::AfterMs(ms), Condition::Always);
    let not_stored = || one(Answer::NotStored { version: 8 });
    let done = || response("204 No Content", &["ETag: \"9\""], "");
    let gone = || response("204 No Content", &[], "");
    let failed = || {
        let body = r#"{"message":"the condition does not hold","status":412}"#;
        json("412 Precondition Failed", &[], body)
    };
    let conflict = |why: &str| {
        json("409 Conflict", &[], &format!(r#"{{"message":"the key has {why}","status":409}}"#))
    };

    vec![
        (put("", ""), set("k", "v"), stored(), done()),
        (plain("PUT /v1/keys/k"), set("k", ""), stored(), done()),
        (put("?ttl=10s", ""), for_ms(10_000), stored(), done()),
        (put("?ttl=500ms", ""), for_ms(500), stored(), done()),
        (put("?ttl=2m", ""), for_ms(120_000), stored(), done()),
        (put("?ttl=1h", ""), for_ms(3_600_000), stored(), done()),
        (put("?ttl=10", ""), for_ms(10_000), stored(), done()),
        (put("?nx", ""), if_(Condition::IfAbsent), stored(), done()),
        (put("?nx=1&", ""), if_(Condition::IfAbsent), not_stored(), failed()),
        (put("", "If-None-Match: *\r\n"), if_(Condition::IfAbsent), not_stored(), failed()),
        (put("", "If-None-Match: \"1\", *\r\n"), if_(Condition::IfAbsent), not_stored(), failed()),
        (put("?xx", ""), if_(Condition::IfPresent), not_stored(), failed()),
        (put("", "If-Match: *\r\n"), if_(Condition::IfPresent), not_stored(), failed()),
        (put("?version=7", ""), if_(Condition::IfVersion(7)), stored(), done()),
        (put("?version=0", ""), if_(Condition::IfVersion(0)), not_stored(), conflict("version 8")),
        (
            put("", "if-match: \"7\"\r\n"),
            if_(Condition::IfVersion(7)),
            not_stored(),
            conflict("version 8"),
        ),
        (
            put("?ttl=1s&xx", ""),
            set_k(Expiry::AfterMs(1000), Condition::IfPresent),
            stored(),
            done(),
        ),
        (plain("GET /v1/keys/k"), get("k"), item(b"v"), of_type("200 OK", RAW, &[ETAG_7], "v")),
        (plain("GET /v1/keys/k"), get("k"), absent(), no_such_key()),
        (
            plain("GET /v1/keys/k?consistency=stale"),
            stale("k"),
            item(b""),
            of_type("200 OK", RAW, &[ETAG_7], ""),
        ),
        (
            plain("HEAD /v1/keys/k"),
            get("k"),
            item(b"four"),
            of_type("200 OK", RAW, &[ETAG_7], "four").strip_suffix("four").unwrap().to_owned(),
        ),
        (plain("DELETE /v1/keys/k"), delete("k"), removed(1), gone()),
        (plain("DELETE /v1/keys/k"), delete("k"), removed(0), no_such_key()),
        (plain("DELETE /v1/keys/k?version=7"), delete_if("k", 7), removed(1), gone()),
        (
            with("DELETE /v1/keys/k", "If-Match: \"7\"\r\n", b""),
            delete_if("k", 7),
            Reply::GuardFailed,
            conflict("another version"),
        ),
    ]
}

/// Exchanges on the paths of hraftd and raft-cache.
fn compatible_exchanges() -> Vec<Exchange> {
    let post = |path: &str, body: &str| with(&format!("POST {path}"), "", body.as_bytes());
    let set_two = {
        let Request::Run { batch: mut two, .. } = set("a", "1") else { panic!() };
        let Request::Run { batch: other, .. } = set("b", "\u{e4}\n") else { panic!() };
        two.commands.extend(other.commands);
        Request::Run { batch: two, consistency: Consistency::Linearizable, session: None }
    };
    let both = Reply::Answers(vec![Answer::Stored { version: 9 }; 2]);
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    let line = |body| of_type("200 OK", LINE, &[ETAG_7], body);

    vec![
        (with("POST /key", form, br#"{"k":"v"}"#), set("k", "v"), stored(), text("OK")),
        (post("/key", r#" {"a":"1", "b":"\u00e4\n"} "#), set_two, both, text("OK")),
        (plain("GET /key/k"), get("k"), item(b"v"), json("200 OK", &[ETAG_7], r#"{"k":"v"}"#)),
        (
            plain("GET /key/a%22b?consistency=stale"),
            stale("a\"b"),
            item(b"\x01\"\\\n\xc3\xa4"),
            json("200 OK", &[ETAG_7], r#"{"a\"b":"\u0001\"\\\nä"}"#),
        ),
        (plain("GET /key/k"), get("k"), absent(), json("404 Not Found", &[], r#"{"k":""}"#)),
        (
            plain("GET /key/k"),
            get("k"),
            item(b"\xff"),
            json(
                "406 Not Acceptable",
                &[],
                r#"{"message":"a value that is not UTF-8 cannot be written in JSON; read it at /v1/keys/k","status":406}"#,
            ),
        ),
        (plain("DELETE /key/k"), delete("k"), removed(1), text("")),
        (plain("DELETE /key/k"), delete("k"), removed(0), text("")),
        (
            post("/join", r#"{"addr":":4002","id":"n2"}"#),
            join("n2", ":4002"),
            Reply::Done,
            text(""),
        ),
        (post("/join", r#"{"addr":"a:1"}"#), join("", "a:1"), Reply::Done, text("")),
        (post("/leave", r#"{"addr":"a:1"}"#), leave("a:1"), Reply::Done, text("")),
        (post("/leave", r#"{"id":"n2"}"#), leave("n2"), Reply::Done, text("")),
        (plain("POST /api/v1/key/k/value/v"), set("k", "v"), stored(), text("")),
        (plain("POST /api/v1/key/k/v"), set("k", "v"), stored(), text("")),
        (plain("POST /api/v1/key/k/value"), set("k", "value"), stored(), text("")),
        (plain("POST /api/v1/key/a%2Fb/%20"), set("a/b", " "), stored(), text("")),
        (plain("GET /api/v1/key/k"), get("k"), item(b"v"), line("v\n")),
        (plain("GET /api/v1/key/k?consistency=stale"), stale("k"), item(b""), line("\n")),
        (plain("GET /api/v1/key/k"), get("k"), absent(), no_such_key()),
        (plain("DELETE /api/v1/key/k"), delete("k"), removed(0), text("")),
        (
            post("/api/v1/node", r#"{"addr":"a:1","node_id":"n2"}"#),
            join("n2", "a:1"),
            Reply::Done,
            text(""),
        ),
        (plain("DELETE /api/v1/node/n%202"), leave("n 2"), Reply::Done, text("")),
    ]
}

fn count() -> Request {
    let batch = Batch::of(Command::Count { db: 0 });
    Request::Run { batch, consistency: Consistency::Stale, session: None }
}

fn node_exchanges() -> Vec<Exchange> {
    vec![
        (plain("GET /health"), Request::Ping, Reply::Pong, text("OK")),
        (plain("HEAD /health?x"), Request::Ping, Reply::Pong, text("OK").replace("\nOK", "\n")),
        (plain("GET /ready"), count(), removed(17), text("OK")),
        (plain("OPTIONS /ready"), count(), removed(17), text("OK")),
        (plain("GET /%68ealth"), Request::Ping, Reply::Pong, text("OK")),
        (
            plain("GET /ready"),
            count(),
            Reply::Error(ErrorKind::Unknown, "?".to_owned()),
            json("503 Service Unavailable", &["Retry-After: 1"], r#"{"message":"?","status":503}"#),
        ),
    ]
}

fn exchanges() -> Vec<Exchange> {
    [raw_exchanges(), compatible_exchanges(), node_exchanges()].concat()
}

fn codec_with(limits: Limits) -> HttpCodec {
    HttpCodec::new(limits)
}

fn new_codec() -> HttpCodec {
    codec_with(Limits::default())
}

fn decode_one(codec: &mut HttpCodec, bytes: &[u8]) -> Decoded {
    let mut input = BytesMut::from(bytes);
    let decoded = codec.decode(&mut input).unwrap();
    decoded.unwrap_or_else(|| panic!("incomplete: {}", String::from_utf8_lossy(bytes)))
}

fn encoded(codec: &mut HttpCodec, reply: &Reply) -> String {
    let mut output = BytesMut::new();
    codec.encode(reply, &mut output);
    String::from_utf8(output.to_vec()).unwrap()
}

/// The response that the codec gives itself, and whether it ends the connection.
fn local_response(bytes: &[u8]) -> (String, bool) {
    let mut codec = new_codec();
    match decode_one(&mut codec, bytes) {
        Decoded::EncodedReply(written) => {
            (String::from_utf8(written.to_vec()).unwrap(), codec.ends_connection())
        }
        other => panic!("{} is decoded as {other:?}", String::from_utf8_lossy(bytes)),
    }
}

/// Checks that the codec answers with this status, and whether that ends the connection.
fn assert_error(bytes: &[u8], status: u16, ends: bool) {
    let (response, ended) = local_response(bytes);
    let request = String::from_utf8_lossy(&bytes[..bytes.len().min(200)]);
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {response}");
    assert!(response.contains(&format!("\"status\":{status}}}")), "{request}: {response}");
    assert_eq!(ended, ends, "{request}: {response}");
    assert_eq!(response.contains("Connection: close\r\n"), ends, "{request}: {response}");
}

#[test]
fn requests_are_decoded_and_replies_encoded() {
    for (bytes, request, reply, expected) in exchanges() {
        let line = String::from_utf8_lossy(&bytes).into_owned();
        let mut codec = new_codec();
        assert_eq!(decode_one(&mut codec, &bytes), Decoded::Request(request), "{line}");
        assert_eq!(encoded(&mut codec, &reply), expected, "{line}");
        assert!(!codec.ends_connection(), "{line}");
    }
}

/// Any web page can make a browser post to 127.0.0.1. It must not be able to remove a member.
#[test]
fn a_web_page_can_change_nothing() {
    let leave = |header: &str| {
        format!(
            "POST /leave HTTP/1.1\r\nHost: h\r\n{header}\r\nContent-Length: 13\r\n\r\n{{\"id\":\"node2\"}}"
        )
    };
    for header in ["Origin: http://evil", "Origin: null", "Sec-Fetch-Site: cross-site"] {
        let (response, ends) = local_response(leave(header).as_bytes());
        assert!(response.starts_with("HTTP/1.1 403 ") && ends, "{header}: {response}");
    }

    let mut codec = new_codec();
    let own = leave("Sec-Fetch-Site: none").replace("13", "14");
    assert!(matches!(decode_one(&mut codec, own.as_bytes()), Decoded::Request(_)));
}

#[test]
fn status_is_a_json_document() {
    let member = |name: &str, node, leader| MemberInfo {
        name: name.to_owned(),
        node,
        peer_address: format!("{name}:4001"),
        client_address: format!("{name}:3001"),
        voter: true,
        leader,
        durable: None,
    };
    let mut status = Status {
        name: "n2".to_owned(),
        node: 2,
        cluster: 10,
        role: RoleName::Follower,
        leader: Some("n1".to_owned()),
        term: 3,
        last: 9,
        durable: 8,
        commit: 7,
        applied: 6,
        log_bytes: 5,
        keys: 4,
        memory_bytes: 3,
        memory_limit_bytes: 2,
        state_hash: u64::MAX,
        log_time_ms: 1,
        clock_offset_ms: -1,
        members: vec![member("n1", 1, true), member("n2", 2, false)],
        warnings: Vec::new(),
    };

    let ask = |status: &Status| {
        let mut codec = new_codec();
        assert_eq!(
            decode_one(&mut codec, &plain("GET /status")),
            Decoded::Request(Request::Status)
        );
        let response = encoded(&mut codec, &Reply::Status(Box::new(status.clone())));
        assert!(response.starts_with("HTTP/1.1 200 OK") && response.contains("application/json"));
        let body = response.split_once("\r\n\r\n").unwrap().1;
        serde_json::from_str::<serde_json::Value>(body).unwrap()
    };

    let shown = |name: &str, durable: Option<u64>| {
        let address = format!("{name}:4001");
        let client = format!("{name}:3001");
        serde_json::json!({
            "id": name, "address": address, "client_address": client, "voter": true,
            "read_replica": false, "state": "loading", "durable_index": durable,
        })
    };
    let expected = serde_json::json!({
        "me": shown("n2", Some(8)),
        "leader": shown("n1", None),
        "followers": [shown("n2", Some(8))],
        "role": "follower",
        "health": "ok",
        "warnings": [],
        "warning_details": [],
        "silent_members": [],
        "tolerated_failures": null,
        "cluster": "0000000000000000000000000000000a",
        "node": "00000000000000000000000000000002",
        "version": env!("CARGO_PKG_VERSION"),
        "max_format": crate::util::format::Format::NEWEST.0,
        "cluster_format": 1,
        "term": 3,
        "last_index": 9,
        "durable_index": 8,
        "commit_index": 7,
        "applied_index": 6,
        "log_bytes": 5,
        "keys": 4,
        "memory_bytes": 3,
        "memory_limit_bytes": 2,
        "state_hash": "ffffffffffffffff",
        "log_time_ms": 1,
        "clock_offset_ms": -1,
        "login": "open", "anonymous_clients": 0,
        "nodes_require_tls": false, "certificate_days_left": null,
    });
    assert_eq!(ask(&status), expected);

    status.members.clear();
    status.role = RoleName::Joining;
    status.warnings.push("look".to_owned());
    let alone = ask(&status);
    assert_eq!(alone["me"]["id"], "n2");
    assert_eq!((&alone["leader"], &alone["health"]), (&serde_json::Value::Null, &"warning".into()));
    assert_eq!(alone["followers"], serde_json::json!([]));
    assert_eq!(alone["warnings"], serde_json::json!(["look"]));
}

#[test]
fn the_format_of_metrics_follows_the_weights_in_accept() {
    for (accepted, is_open) in [
        ("text/plain\r\nAccept: application/openmetrics-text", true),
        ("Application/OpenMetrics-Text;version=1.0.0;q=0.5,text/plain;q=0.3,*/*", true),
        ("application/openmetrics-text; Q=0.000", false),
        ("application/openmetrics-text;q=0.1, text/*", false),
        ("*/*", false),
    ] {
        let mut codec = new_codec();
        decode_one(&mut codec, &with("GET /metrics", &format!("Accept: {accepted}\r\n"), b""));
        let response = encoded(&mut codec, &Reply::Status(Box::default()));
        assert_eq!(response.contains("Type: application/openmetrics-text"), is_open, "{accepted}");
        assert!(response.contains("\r\nVary: Accept\r\n"), "{response}");
    }
}

#[test]
fn the_host_must_be_valid_and_known_to_a_browser() {
    let status = |target: &str, host: &str| {
        // The node requires no login, so it checks the requests from other addresses too.
        let is_loopback = false;
        let mut codec = HttpCodec::of_client(Limits::default(), Arc::default(), is_loopback);
        let request = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let mut input = BytesMut::from(request.as_bytes());
        let Ok(Some(Decoded::EncodedReply(bytes))) = codec.decode(&mut input) else { panic!() };
        bytes.slice(9..12)
    };

    for host in ["", ":1", "a_b.example.:", "[::1]", "[fe80::1%25eth0]:1"] {
        assert_eq!(status("/", host), "200", "{host}");
    }
    for host in ["a b", "a/b", "u@a", "a:b", "a:1:2", "[::1", "[::1]x", "[a]", "ä"] {
        assert_eq!([status("/", host), status("http://a/", host)], ["400"; 2], "{host}");
    }

    for (target, host, expected) in [
        ("http://u@a/", "a", "400"),
        ("http:///", "a", "400"),
        ("http://a/", "localhost\r\nAccept-Language: en", "403"),
        ("http://localhost", "a\r\nAccept-Language: en", "200"),
        ("/", "a\r\nAccept-Language: *", "403"),
        ("/", "a\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors", "200"),
        ("/", "a\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors\r\nSec-Fetch-Site: none", "403"),
    ] {
        assert_eq!(status(target, host), expected, "{target} {host}");
    }
}

#[test]
fn a_byte_order_mark_before_json_is_ignored() {
    let request = with("POST /key", "", b"\xef\xbb\xbf{\"k\":\"v\"}");
    assert_eq!(decode_one(&mut new_codec(), &request), Decoded::Request(set("k", "v")));
}

#[test]
fn errors_have_status_codes() {
    let table = [
        (ErrorKind::NoLeader, "503 Service Unavailable", true),
        (ErrorKind::Busy, "503 Service Unavailable", true),
        (ErrorKind::NotServing, "503 Service Unavailable", false),
        (ErrorKind::Unknown, "504 Gateway Timeout", false),
        (ErrorKind::OutOfMemory, "507 Insufficient Storage", false),
        (ErrorKind::DiskFull, "507 Insufficient Storage", false),
        (ErrorKind::Invalid, "400 Bad Request", false),
        (ErrorKind::Refused, "409 Conflict", false),
    ];

    for (bytes, request, ..) in
        exchanges().into_iter().filter(|(.., request, _, _)| *request != count())
    {
        for (kind, status, retry) in table {
            let mut codec = new_codec();
            decode_one(&mut codec, &bytes);
            let extra: &[&str] = if retry { &["Retry-After: 1"] } else { &[] };
            let body = format!(r#"{{"message":"a \"b\"","status":{}}}"#, &status[..3]);
            let mut expected = json(status, extra, &body);
            if bytes.starts_with(b"HEAD") {
                expected.truncate(expected.len() - body.len());
            }
            let reply = Reply::Error(kind, "a \"b\"".to_owned());
            assert_eq!(encoded(&mut codec, &reply), expected, "{request:?}");
        }
    }

    let mut codec = new_codec();
    decode_one(&mut codec, &plain("PUT /v1/keys/k?ttl=1000000000h"));
    let failed = encoded(&mut codec, &one(Answer::Failed(Failure::InvalidExpiry)));
    assert!(failed.starts_with("HTTP/1.1 400 "), "{failed}");
}

/// A client must never get a success for a write that may have failed.
#[test]
fn an_unexpected_reply_is_an_unknown_outcome() {
    for (bytes, request, ..) in exchanges() {
        for reply in
            [Reply::Answers(Vec::new()), one(Answer::Done), Reply::SessionOpened { session: 1 }]
        {
            let mut codec = new_codec();
            decode_one(&mut codec, &bytes);
            let found = encoded(&mut codec, &reply);
            let is_all = bytes.starts_with(b"POST /key ") && reply == Reply::Answers(Vec::new());
            assert!(found.starts_with("HTTP/1.1 504 ") || is_all, "{request:?}: {found}");
        }
    }

    let mut codec = new_codec();
    decode_one(&mut codec, &with("POST /key", "", br#"{"a":"1","b":"2"}"#));
    let half = vec![Answer::Stored { version: 1 }, Answer::NotStored { version: 1 }];
    assert!(encoded(&mut codec, &Reply::Answers(half)).starts_with("HTTP/1.1 504 "));
}

#[test]
fn some_requests_need_no_node() {
    let (index, ends) = local_response(&plain("GET /"));
    assert_eq!((index, ends), (text(INDEX), false));
    let (head, _) = local_response(&plain("HEAD /?x"));
    assert_eq!(head, text(INDEX).strip_suffix(INDEX).unwrap());
    assert_eq!(local_response(&with("POST /key", "", b"{}")), (text("OK"), false));
}

#[test]
fn unknown_paths_are_404() {
    for path in [
        "/x",
        "/metrics/",
        "/key/a/b",
        "/key/a/",
        "//key/a",
        "/v1/keys",
        "/v1/keys/a/b",
        "/api/v1/key",
        "/api/v1/key/k/v/w",
        "/api/v1/key/k/VALUE/v",
        "/Key/a",
        "/join/",
        "/v1/key/a",
        "*",
        "/key%2Fa",
    ] {
        assert_error(&plain(&format!("GET {path}")), 404, false);
        assert_error(&with(&format!("PUT {path}"), "", b"some body"), 404, false);
    }
}

#[test]
fn unknown_methods_are_405_with_allow() {
    let table = [
        ("/", "GET, HEAD"),
        ("/status", "GET, HEAD"),
        ("/health", "GET, HEAD"),
        ("/ready", "GET, HEAD"),
        ("/key", "POST"),
        ("/key/k", "GET, HEAD, DELETE"),
        ("/join", "POST"),
        ("/leave", "POST"),
        ("/api/v1/key/k", "GET, HEAD, DELETE"),
        ("/api/v1/key/k/v", "POST"),
        ("/api/v1/key/k/value/v", "POST"),
        ("/api/v1/node", "POST"),
        ("/api/v1/node/n", "DELETE"),
        ("/v1/keys/k", "GET, HEAD, PUT, DELETE"),
    ];

    for (path, allowed) in table {
        for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "TRACE"] {
            let bytes = with(&format!("{method} {path}"), "", b"{}");
            let mut codec = new_codec();
            let decoded = decode_one(&mut codec, &bytes);
            let is_refused = matches!(&decoded, Decoded::EncodedReply(written)
                if written.starts_with(b"HTTP/1.1 405 Method Not Allowed\r\n"));
            let is_allowed = allowed.split(", ").any(|known| known == method);
            assert_eq!(is_refused, !is_allowed, "{method} {path}: {decoded:?}");
            if let Decoded::EncodedReply(written) = decoded
                && is_refused
            {
                let text = String::from_utf8(written.to_vec()).unwrap();
                assert!(text.contains(&format!("\r\nAllow: {allowed}, OPTIONS\r\n")), "{text}");
            }
        }
    }
}

#[test]
fn options_lists_the_methods_and_others_are_unknown() {
    for (path, allowed) in
        [("/", "GET, HEAD"), ("/key", "POST"), ("*", "GET, HEAD, POST, PUT, DELETE")]
    {
        let expected = response("204 No Content", &[&format!("Allow: {allowed}, OPTIONS")], "");
        assert_eq!(local_response(&plain(&format!("OPTIONS {path}"))), (expected, false));
    }
    assert_error(&plain("PURGE /v1/keys/k"), 501, false);
    assert_error(&with("PUT /v1/keys/k", "Content-Encoding: gzip\r\n", b"v"), 415, false);
}

#[test]
fn a_response_has_the_date() {
    let bytes = Response::no_content().to_bytes(ResponseOptions::CLOSE, Some(784_111_777));
    assert!(
        str::from_utf8(&bytes).unwrap().contains("\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT\r\n")
    );
}

#[test]
fn if_none_match_compares_the_version() {
    for (tags, matches) in [
        ("\"7\"", true),
        ("\"x\", W/\"7\"", true),
        ("\"6\"\r\nIf-None-Match: \"7\"", true),
        ("\"6\", \"70\"", false),
    ] {
        let header = format!("If-None-Match: {tags}\r\n");
        let mut codec = new_codec();
        decode_one(&mut codec, &with("GET /v1/keys/k", &header, b""));
        let expected = match matches {
            true => response("304 Not Modified", &[ETAG_7], ""),
            false => of_type("200 OK", RAW, &[ETAG_7], "v"),
        };
        assert_eq!(encoded(&mut codec, &item(b"v")), expected, "{tags}");

        for (method, write, done) in
            [("PUT", set("k", ""), stored()), ("DELETE", delete("k"), removed(1))]
        {
            let decoded =
                decode_one(&mut codec, &with(&format!("{method} /v1/keys/k"), &header, b""));
            assert!(decoded == Decoded::Request(get("k")) && codec.awaits_reply());
            if matches {
                assert!(encoded(&mut codec, &item(b"v")).starts_with("HTTP/1.1 412 "));
            } else {
                assert_eq!(codec.encode(&item(b"v"), &mut BytesMut::new()), Some(write));
                assert!(encoded(&mut codec, &done).starts_with("HTTP/1.1 204 "));
            }
        }
    }
}

#[test]
fn conditions_count_with_every_method() {
    for (line, header, reply, status) in [
        ("GET /v1/keys/k", r#"If-Match: "6", "7""#, item(b""), "200"),
        ("HEAD /key/k", r#"If-Match: W/"7", "07", "a,*,b""#, item(b""), "412"),
        ("GET /v1/keys/k", "If-Match: \"6\"\r\nIf-None-Match: *", item(b""), "412"),
        ("GET /v1/keys/k", "If-Match: *\r\nIf-None-Match: *", item(b""), "304"),
        ("GET /v1/keys/k", r#"If-Match: "6""#, absent(), "404"),
        ("GET /health", "If-None-Match: *", Reply::Pong, "304"),
        ("OPTIONS /health", r#"If-Match: "6""#, Reply::Pong, "200"),
        ("PUT /v1/keys/k", r#"If-Match: W/"7""#, item(b""), "412"),
        ("PUT /v1/keys/k", r#"If-Match: "6", "7""#, absent(), "412"),
        ("DELETE /v1/keys/k", r#"If-Match: "5", "6""#, item(b""), "412"),
        ("DELETE /v1/keys/k", "If-None-Match: *", item(b""), "412"),
        ("DELETE /v1/keys/k", "If-None-Match: *", absent(), "404"),
    ] {
        let mut codec = new_codec();
        decode_one(&mut codec, &with(line, &format!("{header}\r\n"), b""));
        assert_eq!(&encoded(&mut codec, &reply)[9..12], status, "{line} {header}");
    }

    assert_error(&with("GET /", "If-Match: \"7\"\r\n", b""), 412, false);
}

/// Otherwise it would overwrite what another client has written since the read.
#[test]
fn a_write_with_several_etags_requires_the_version_that_was_read() {
    let put = set_with(key("k"), b"", Expiry::Never, Condition::IfVersion(7));
    for (line, write) in [("PUT /v1/keys/k", put), ("DELETE /v1/keys/k", delete_if("k", 7))] {
        let mut codec = new_codec();
        decode_one(&mut codec, &with(line, "If-Match: \"6\",, \"7\"\r\n", b""));
        assert_eq!(codec.encode(&item(b"v"), &mut BytesMut::new()), Some(write));
    }
}

#[test]
fn a_key_is_one_percent_encoded_segment() {
    let keys: &[(&str, &[u8])] = &[
        ("a%2Fb", b"a/b"),
        ("a%2fb%00%FF", b"a/b\0\xff"),
        ("", b""),
        ("a+b", b"a+b"),
        ("a%25b", b"a%b"),
        ("%3F%23%20", b"?# "),
        ("\u{e4}", "\u{e4}".as_bytes()),
    ];
    for (path, name) in keys {
        let key = Key::new(Bytes::from_static(name));
        let found = decode_one(&mut new_codec(), &plain(&format!("GET /v1/keys/{path}")));
        assert_eq!(found, Decoded::Request(Request::run(Command::Get(key.clone()))), "{path}");
        let found = decode_one(&mut new_codec(), &plain(&format!("DELETE /key/{path}")));
        assert_eq!(found, Decoded::Request(Request::run(Command::Delete(key))), "{path}");
    }

    assert_error(&plain("GET /v1/keys/%zz"), 400, false);
    assert_error(&plain("GET /v1/keys/%a"), 400, false);
    assert_error(&plain("GET /v1/keys/a%"), 400, false);

    // A proxy is sent whole URLs.
    for origin in ["http://node:3001", "HTTPS://node"] {
        let found = decode_one(&mut new_codec(), &plain(&format!("GET {origin}/v1/keys/k")));
        assert_eq!(found, Decoded::Request(get("k")));
        assert_eq!(local_response(&plain(&format!("GET {origin}"))).0, text(INDEX));
        assert_eq!(local_response(&plain(&format!("GET {origin}?x"))).0, text(INDEX));
    }
}

/// Each message names the cause, the value and what to do.
#[test]
fn errors_say_what_to_do() {
    let long = format!("GET /v1/keys/{}", "k".repeat(9000));
    let cases = [
        (
            "GET /key/a%2f%ff",
            "a key that is not UTF-8 cannot be written in JSON; read it at /v1/keys/a%2F%FF",
        ),
        ("DELETE /api/v1/node/%ff", "%ff is not UTF-8; names of nodes and parameters have to be"),
        (
            &long,
            "the request line is over the limit of 8192 bytes; send a long key in the body of \
             POST /key, or by another protocol",
        ),
    ];
    for (line, message) in cases {
        let (response, _) = local_response(&plain(line));
        assert!(response.contains(&format!("{{\"message\":\"{message}\",")), "{response}");
    }
}

/// An ignored parameter could be one that the client relies on.
#[test]
fn invalid_parameters_and_conditions_are_400() {
    for query in [
        "ttl=",
        "ttl",
        "ttl=s",
        "ttl=-1s",
        "ttl=+1s",
        "ttl=1.5s",
        "ttl=0s",
        "ttl=1w",
        "ttl=18446744073709551615h",
        "ttl=10s&ttl=20s",
        "nx=no",
        "nx=0",
        "nx&xx",
        "nx&version=1",
        "version=",
        "version=-1",
        "version=x",
        "version=18446744073709551616",
        "tll=10s",
        "consistency=stale",
        "%=1",
    ] {
        assert_error(&with(&format!("PUT /v1/keys/k?{query}"), "", b"v"), 400, false);
    }

    for query in
        ["consistency", "consistency=x", "consistency=stale&consistency=stale", "nx", "x=1"]
    {
        for path in ["/key/k", "/api/v1/key/k", "/v1/keys/k"] {
            assert_error(&plain(&format!("GET {path}?{query}")), 400, false);
        }
    }

    for headers in [
        "If-Match: 7\r\n",
        "If-Match:\r\n",
        "If-None-Match: \"6\" \"7\"\r\n",
        "If-None-Match: 7\r\n",
        "Content-Range: bytes 0-0/10\r\n",
        "If-Match: \"7\"\r\nIf-None-Match: *\r\n",
    ] {
        assert_error(&with("PUT /v1/keys/k", headers, b"v"), 400, false);
    }
    assert_error(&with("PUT /v1/keys/k?nx", "If-Match: \"7\"\r\n", b"v"), 400, false);

    for (line, body) in [
        ("POST /key", &b"{\"a\":\"1\"}"[..]),
        ("DELETE /key/k", b""),
        ("POST /api/v1/key/k/v", b""),
        ("DELETE /api/v1/key/k", b""),
        ("POST /join", b"{\"addr\":\"a:1\"}"),
        ("POST /leave", b"{\"addr\":\"a:1\"}"),
        ("POST /api/v1/node", b"{\"addr\":\"a:1\",\"node_id\":\"n\"}"),
        ("DELETE /api/v1/node/n", b""),
    ] {
        assert!(matches!(decode_one(&mut new_codec(), &with(line, "", body)), Decoded::Request(_)));
        assert_error(&with(&format!("{line}?ttl=10s"), "", body), 400, false);
        assert_error(&with(line, "If-Match: \"7\"\r\n", body), 400, false);
        assert_error(&with(line, "If-None-Match: *\r\n", body), 400, false);
    }
}

#[test]
fn invalid_bodies_are_400() {
    let bodies: [&[u8]; 12] = [
        b"",
        b"k=v",
        b"[]",
        b"null",
        b"\"k\"",
        b"{\"k\":1}",
        b"{\"k\":null}",
        b"{\"k\":{}}",
        b"{\"k\":\"v\"",
        b"{\"k\":\"v\"}x",
        b"{\"k\":\"\xff\"}",
        b"{\"k\":\"\\ud800\"}",
    ];
    for body in bodies {
        for path in ["/key", "/join", "/leave", "/api/v1/node"] {
            assert_error(&with(&format!("POST {path}"), "", body), 400, false);
        }
    }
    assert_error(&with("POST /key", "", &b"[".repeat(100_000)), 400, false);

    for body in ["{}", r#"{"addr":""}"#, r#"{"id":""}"#] {
        assert_error(&with("POST /join", "", body.as_bytes()), 400, false);
        assert_error(&with("POST /leave", "", body.as_bytes()), 400, false);
    }
    assert_error(&with("POST /join", "", br#"{"id":"n2"}"#), 400, false);
    assert_error(&with("POST /api/v1/node", "", br#"{"addr":"a:1"}"#), 400, false);
    assert_error(&with("POST /api/v1/node", "", br#"{"node_id":"n2"}"#), 400, false);
    assert_error(&plain("DELETE /api/v1/node/%ff"), 400, false);
}

#[test]
fn an_invalid_head_ends_the_connection() {
    let heads: [&[u8]; 21] = [
        // A proxy could see another end of these requests.
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\nContent-Length: 2\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: 2, 3\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: 2,\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: -1\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: +1\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length: 0x1\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length:\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nContent-Length : 2\r\n\r\n{}",
        b"POST /key HTTP/1.1\r\nHost: n\r\nTransfer-Encoding : chunked\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nX: a\r\n Content-Length: 2\r\n\r\n{}",
        b"POST /key HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked, chunked\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked, gzip\r\n\r\n",
        b"POST /key HTTP/1.1\r\nHost: n\r\nTransfer-Encoding:\r\n\r\n",
        b"POST /key HTTP/1.0\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n",
        // The host is missing or ambiguous.
        b"GET / HTTP/1.1\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n",
        // These are no heads.
        b"\0\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: n\r\nX: \0\r\n\r\n",
    ];
    for head in heads {
        assert_error(head, 400, true);
    }

    assert_error(b"GET / HTTP/1.2\r\nHost: n\r\n\r\n", 505, true);
    assert_error(b"GET / HTTP/2.0\r\nHost: n\r\n\r\n", 505, true);
    for coding in ["gzip", "gzip, chunked", "identity", "xchunked", "chunked;a=b"] {
        assert_error(
            &with("POST /key", &format!("Transfer-Encoding: {coding}\r\n"), b""),
            501,
            true,
        );
    }
    assert_error(&with("POST /key", "Expect: a-miracle\r\n", b"{}"), 417, true);

    // A repeated length is one length.
    for lengths in ["Content-Length: 2\r\nContent-Length: 2\r\n", "Content-Length: 2, 2\r\n"] {
        let bytes = format!("POST /key HTTP/1.1\r\nHost: n\r\n{lengths}\r\n{{}}");
        assert_eq!(local_response(bytes.as_bytes()).0, text("OK"));
    }

    // Lines can end without CR, because this is not ambiguous here.
    let bare = b"PUT /v1/keys/k HTTP/1.1\nHost: n\nContent-Length: 1\n\nv";
    assert_eq!(decode_one(&mut new_codec(), bare), Decoded::Request(set("k", "v")));
}

#[test]
fn a_body_can_have_chunks() {
    for body in [
        "5\r\nhello\r\n0\r\n\r\n",
        "3 \r\nhel\r\n2\t ;a\r\nlo\r\n0 \r\n\r\n",
        "1\r\nh\r\n2;a=b\r\nel\r\n002\r\nlo\r\n0;last\r\nTrailer: 1\r\nOther: 2\r\n\r\n",
        "1\r\nh\r\n1\r\ne\r\n1\r\nl\r\n1\r\nl\r\n1\r\no\r\n0000\r\n\r\n",
    ] {
        for name in ["chunked", "Chunked"] {
            let request = chunked("PUT /v1/keys/k", body);
            let request = String::from_utf8(request).unwrap().replace("chunked", name);
            let mut codec = new_codec();
            let mut input =
                BytesMut::from(&[request.as_bytes(), &plain("GET /v1/keys/a")].concat()[..]);
            assert_eq!(codec.decode(&mut input), Ok(Some(Decoded::Request(set("k", "hello")))));
            assert_eq!(codec.decode(&mut input), Ok(Some(Decoded::Request(get("a")))));
            assert!(input.is_empty());
        }
    }

    for body in [
        "x\r\n",
        "\r\n",
        "-1\r\n",
        " 1\r\nh\r\n",
        "1 1\r\nh\r\n",
        "0x1\r\nh\r\n",
        "1\nh\r\n",
        "1\r\nhe\r\n",
        "1\r\nh\n\r0\r\n",
        "11111111111111111\r\n",
        "1\r;\r\nh\r\n",
        "0\r\n\n\r\n",
        "0\r\nA: b\rc\r\n\r\n",
    ] {
        assert_error(&chunked("PUT /v1/keys/k", body), 400, true);
    }
}

/// A value of 16 MiB in small chunks must not take many times its size, nor be copied for each
/// chunk.
#[test]
fn chunks_are_moved_together_in_place() {
    let mut codec = new_codec();
    let mut input = BytesMut::with_capacity(1 << 20);
    input.put_slice(&chunked("PUT /v1/keys/k", ""));
    let head = input.len();
    let start = input.as_ptr() as usize;
    let range = start..start + (1 << 20);

    for data in 0..10_000 {
        assert_eq!(codec.decode(&mut input), Ok(None));
        assert!(input.len() <= head + data + 10, "{} for {data}", input.len());
        input.put_slice(b"1;extension\r\nx\r\n");
    }

    input.put_slice(b"0\r\n\r\n");
    let Some(Decoded::Request(Request::Run { batch, .. })) = codec.decode(&mut input).unwrap()
    else {
        panic!("not a run")
    };
    let Command::Set { value, .. } = &batch.commands[0] else { panic!("not a set") };
    assert_eq!(value, &b"x".repeat(10_000));
    assert!(range.contains(&(value.as_ptr() as usize)));
}

#[test]
fn a_body_is_not_copied() {
    let mut input = BytesMut::from(&with("PUT /v1/keys/k", "", b"value")[..]);
    let range = input.as_ptr_range();
    let decoded = new_codec().decode(&mut input).unwrap().unwrap();
    let Decoded::Request(Request::Run { batch, .. }) = decoded else { panic!("not a run") };
    let Command::Set { value, .. } = &batch.commands[0] else { panic!("not a set") };
    assert!(range.contains(&value.as_ptr()));
}

#[test]
fn a_client_can_wait_for_100_continue() {
    let expect = |line: &str, body: &[u8]| with(line, "Expect: 100-Continue\r\n", body);
    let whole = expect("PUT /v1/keys/k", b"value");
    let (head, body) = whole.split_at(whole.len() - 5);
    let mut codec = new_codec();
    let mut input = BytesMut::from(head);
    let go_on = Decoded::EncodedReply(Bytes::from_static(b"HTTP/1.1 100 Continue\r\n\r\n"));
    assert_eq!(codec.decode(&mut input), Ok(Some(go_on.clone())));
    assert_eq!(codec.decode(&mut input), Ok(None));
    assert!(!codec.ends_connection());

    input.put_slice(body);
    assert_eq!(codec.decode(&mut input), Ok(Some(Decoded::Request(set("k", "value")))));

    // A client without a body doesn't wait, and HTTP/1.0 has no `100 Continue`.
    let found = decode_one(&mut new_codec(), &expect("GET /v1/keys/k", b""));
    assert_eq!(found, Decoded::Request(get("k")));
    let old = String::from_utf8(whole.clone()).unwrap().replace("HTTP/1.1", "HTTP/1.0");
    let found = decode_one(&mut new_codec(), old.as_bytes());
    assert_eq!(found, Decoded::Request(set("k", "value")));

    // A refused request gets its error instead of `100 Continue`.
    assert_error(&expect("PUT /v1/keys/k?ttl=x", b"value"), 400, true);
    assert_error(&expect("PUT /nowhere", b"value"), 404, true);
    assert_error(
        &with("PUT /v1/keys/k", "Expect: 100-continue\r\nContent-Length: 99999999\r\n", b""),
        413,
        true,
    );

    let mut chunks = expect("PUT /v1/keys/k", b"");
    let at = chunks.len() - 2;
    chunks.splice(at..at, *b"Transfer-Encoding: chunked\r\n");
    assert_eq!(decode_one(&mut new_codec(), &chunks), go_on);
}

#[test]
fn the_client_decides_whether_the_connection_stays_open() {
    let cases = [
        ("1.1", "", false, ""),
        ("1.1", "Connection: keep-alive\r\n", false, ""),
        ("1.1", "Connection: close\r\n", true, "Connection: close\r\n"),
        ("1.1", "connection: a, CLOSE\r\n", true, "Connection: close\r\n"),
        ("1.1", "Connection: a\r\nConnection: close\r\n", true, "Connection: close\r\n"),
        ("1.0", "", true, "Connection: close\r\n"),
        ("1.0", "Connection: Keep-Alive\r\n", false, "Connection: keep-alive\r\n"),
        ("1.0", "Connection: keep-alive, close\r\n", true, "Connection: close\r\n"),
    ];

    for (version, headers, ends, said) in cases {
        for (path, reply) in [("/v1/keys/k", Some(item(b"v"))), ("/", None), ("/x", None)] {
            let request = format!("GET {path} HTTP/{version}\r\nHost: n\r\n{headers}\r\n");
            let mut codec = new_codec();
            let response = match (decode_one(&mut codec, request.as_bytes()), reply) {
                (Decoded::Request(_), Some(reply)) => encoded(&mut codec, &reply),
                (Decoded::EncodedReply(written), None) => {
                    String::from_utf8(written.to_vec()).unwrap()
                }
                (other, _) => panic!("{other:?}"),
            };

            assert_eq!(codec.ends_connection(), ends, "{request}");
            let head = response.split_once("\r\n\r\n").unwrap().0.to_owned() + "\r\n";
            assert_eq!(head.contains("onnection:"), !said.is_empty(), "{request}{head}");
            assert!(head.ends_with(said), "{request}{head}");
        }
    }

    // HTTP/1.0 needs no `Host`.
    let old = b"GET /v1/keys/k HTTP/1.0\r\n\r\n";
    assert_eq!(decode_one(&mut new_codec(), old), Decoded::Request(get("k")));
}

/// The codec answers some requests itself. The replies of the node still match their requests, and
/// have the options of each.
#[test]
fn replies_match_their_requests_in_a_pipeline() {
    let stream = [
        plain("GET /v1/keys/a"),
        plain("GET /nowhere"),
        plain("HEAD /v1/keys/b"),
        with("PUT /v1/keys/c", "Expect: 100-continue\r\n", b"1"),
        b"\r\n\r\n".to_vec(),
        plain("GET /key/d"),
        with("GET /health", "Connection: close\r\n", b""),
    ];

    let mut codec = new_codec();
    let mut input = BytesMut::from(&stream.concat()[..]);
    let mut asked = Vec::new();
    while !codec.ends_connection() {
        let decoded = codec.decode(&mut input).unwrap().expect("a request");
        asked.push(matches!(decoded, Decoded::Request(_)));
    }
    assert!(input.is_empty());
    assert_eq!(asked, [true, false, true, false, true, true, true]);

    let replies = [item(b"1"), item(b"2"), stored(), absent(), Reply::Pong];
    let starts: Vec<_> = replies.iter().map(|reply| encoded(&mut codec, reply)).collect();
    assert!(starts[0].ends_with("\r\n\r\n1"));
    assert!(starts[1].ends_with("\r\n\r\n"));
    assert!(starts[2].starts_with("HTTP/1.1 204 "));
    assert!(starts[3].ends_with("{\"d\":\"\"}"));
    assert!(starts[4].ends_with("Connection: close\r\n\r\nOK"));
}

#[test]
fn heads_are_limited() {
    let line = |length: usize| {
        let mut line = b"GET /v1/keys/".to_vec();
        line.resize(length, b'k');
        line
    };
    // `length` is that of the request line, including its line end.
    let of = |length: usize| [line(length - 11), b" HTTP/1.1\r\nHost: n\r\n\r\n".to_vec()].concat();
    let (longest, error) = deliver(&of(MAX_REQUEST_LINE_BYTES), &[1]);
    assert!(matches!(longest[..], [Decoded::Request(_)]) && !error);
    assert_error(&of(MAX_REQUEST_LINE_BYTES + 1), 414, true);
    assert_error(&line(MAX_REQUEST_LINE_BYTES), 414, true);

    let with_headers = |count: usize| with("GET /", &"X: y\r\n".repeat(count - 1), b"");
    assert!(!local_response(&with_headers(MAX_HEADERS)).1);
    assert_error(&with_headers(MAX_HEADERS + 1), 431, true);

    let of_bytes = |bytes: usize| {
        let rest = plain("GET /").len() + 5;
        with("GET /", &format!("X: {}\r\n", "y".repeat(bytes - rest)), b"")
    };
    assert_eq!(of_bytes(MAX_HEAD_BYTES).len(), MAX_HEAD_BYTES);
    assert!(!local_response(&of_bytes(MAX_HEAD_BYTES)).1);
    assert_error(&of_bytes(MAX_HEAD_BYTES + 1), 431, true);
    assert_error(&of_bytes(MAX_HEAD_BYTES * 2)[..MAX_HEAD_BYTES], 431, true);
}

fn small() -> Limits {
    Limits {
        key_bytes: 4,
        value_bytes: 8,
        name_bytes: 4,
        batch_commands: 2,
        request_bytes: 64,
        reply_bytes: 100,
    }
}

fn status_within(limits: Limits, bytes: &[u8]) -> Option<u16> {
    match decode_one(&mut codec_with(limits), bytes) {
        Decoded::EncodedReply(written) => {
            Some(String::from_utf8_lossy(&written)[9..12].parse().unwrap())
        }
        _ => None,
    }
}

#[test]
fn bodies_and_names_are_limited() {
    let put = |body: &[u8]| with("PUT /v1/keys/k", "", body);
    let check = |bytes: Vec<u8>, status| {
        let found = status_within(small(), &bytes);
        assert_eq!(found, status, "{}", String::from_utf8_lossy(&bytes));
    };

    check(put(b"12345678"), None);
    check(put(b"123456789"), Some(413));
    check(chunked("PUT /v1/keys/k", "4\r\n1234\r\n4\r\n5678\r\n0\r\n\r\n"), None);
    // The size of a chunk is enough to refuse it.
    check(chunked("PUT /v1/keys/k", "4\r\n1234\r\n5\r\n"), Some(413));
    check(chunked("PUT /v1/keys/k", "ffffffffffffffff\r\n"), Some(413));
    for length in ["9", "99999999999999999999999999"] {
        check(with("PUT /v1/keys/k", &format!("Content-Length: {length}\r\n"), b""), Some(413));
    }

    check(with("POST /key", "", format!("{{\"k\":\"v\"}}{}", " ".repeat(55)).as_bytes()), None);
    check(
        with("POST /key", "", format!("{{\"k\":\"v\"}}{}", " ".repeat(56)).as_bytes()),
        Some(413),
    );
    check(with("POST /key", "", br#"{"12345":"v"}"#), Some(413));
    check(with("POST /key", "", br#"{"k":"123456789"}"#), Some(413));
    check(with("POST /key", "", br#"{"a":"1","b":"2"}"#), None);
    check(with("POST /key", "", br#"{"a":"1","b":"2","c":"3"}"#), Some(400));

    check(plain("GET /key/1234"), None);
    check(plain("GET /key/12345"), Some(400));
    check(with("POST /join", "", br#"{"addr":"1234"}"#), None);
    check(with("POST /join", "", br#"{"addr":"12345"}"#), Some(400));
    check(plain("DELETE /api/v1/node/12345"), Some(400));

    // A body that isn't needed is skipped if it is small.
    let skipped = |bytes: usize| with("PUT /nowhere", "", &vec![b'x'; bytes]);
    assert_error(&skipped(MAX_SMALL_BODY_BYTES), 404, false);
    assert_error(&skipped(MAX_SMALL_BODY_BYTES + 1), 404, true);
    assert_error(&chunked("PUT /nowhere", "4001\r\n"), 404, true);
    assert_error(&chunked("PUT /nowhere", "1\r\nx\r\n0\r\n\r\n"), 404, false);

    let trailer = format!("0\r\n{}", "A: b\r\n".repeat(MAX_HEAD_BYTES / 6 + 1));
    assert_error(&chunked("PUT /v1/keys/k", &trailer), 431, true);
    assert_error(&chunked("PUT /v1/keys/k", &format!("1;{}", "x".repeat(4096))), 400, true);
}

/// A control character takes six bytes in JSON.
#[test]
fn json_responses_are_limited() {
    for (value, status) in [(&[1; 16][..], "200"), (&[1; 17], "406"), (&[b'x'; 100], "200")] {
        let mut codec = codec_with(small());
        decode_one(&mut codec, &plain("GET /key/k"));
        let found = encoded(&mut codec, &item(value));
        assert_eq!(&found[9..12], status);
    }
}

/// Decodes bytes that arrive in pieces of these sizes, in turn. Returns the requests, and whether
/// the last one ends the connection.
fn deliver(bytes: &[u8], sizes: &[usize]) -> (Vec<Decoded>, bool) {
    let mut codec = new_codec();
    let mut input = BytesMut::new();
    let mut decoded = Vec::new();
    for piece in pieces(bytes, sizes) {
        input.put_slice(piece);
        while let Some(next) = codec.decode(&mut input).expect("an error is a response") {
            decoded.push(next);
            if codec.ends_connection() {
                return (decoded, true);
            }
        }
    }
    (decoded, false)
}

proptest! {
    #![proptest_config(crate::properties::cases(256))]

    #[test]
    fn chunks_of_any_size_make_the_same_body(
        chunks in vec((vec(any::<u8>(), 1..30), select(vec!["", ";a", ";a=\"b\""])), 0..8),
        trailer in select(vec!["", "A: b\r\n", "A: b\r\nC: d\r\n"]),
        sizes in vec(1..40usize, 1..20),
    ) {
        let mut bytes = b"PUT /v1/keys/k HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
        for (chunk, extension) in &chunks {
            bytes.extend(format!("{:X}{extension}\r\n", chunk.len()).into_bytes());
            bytes.extend([&chunk[..], b"\r\n"].concat());
        }
        bytes.extend(format!("0\r\n{trailer}\r\n").into_bytes());

        let body: Vec<u8> = chunks.into_iter().flat_map(|(chunk, _)| chunk).collect();
        let whole = deliver(&with("PUT /v1/keys/k", "", &body), &[usize::MAX]);
        prop_assert_eq!(deliver(&bytes, &sizes), whole);
    }
}
