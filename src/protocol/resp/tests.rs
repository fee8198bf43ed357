//! Tests of the codec: commands, replies and limits. `tests/protocols/codecs.rs` delivers arbitrary
//! input to all codecs.

mod other_codec;

use bytes::BytesMut;

use super::*;
use crate::commands::reply::shape::ReplyShape;
use crate::commands::reply::writer::value_of;
use crate::protocol::node_view::{NodeView, Records};
use crate::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Expiry, Guard, Item, Key, MAX_PARTS,
    Test, Ttl,
};

fn codec() -> RespCodec {
    RespCodec::new(Limits::default(), 7, 1)
}

fn command_bytes(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len());
    for arg in args {
        bytes += &format!("${}\r\n{arg}\r\n", arg.len());
    }
    bytes.into_bytes()
}

/// Decodes all commands in these bytes.
fn decode_all(codec: &mut RespCodec, bytes: &[u8]) -> Vec<Decoded> {
    let mut input = BytesMut::from(bytes);
    std::iter::from_fn(|| codec.decode(&mut input).unwrap()).collect()
}

fn request_of(codec: &mut RespCodec, args: &[&str]) -> Request {
    match &decode_all(codec, &command_bytes(args))[..] {
        [Decoded::Request(request)] => request.clone(),
        other => panic!("{args:?} was decoded as {other:?}"),
    }
}

/// Returns the reply to a command that needs no request.
fn reply_of(codec: &mut RespCodec, args: &[&str]) -> String {
    match &decode_all(codec, &command_bytes(args))[..] {
        [Decoded::EncodedReply(bytes)] => String::from_utf8(bytes.to_vec()).unwrap(),
        other => panic!("{args:?} was decoded as {other:?}"),
    }
}

fn encode(codec: &mut RespCodec, reply: &Reply) -> String {
    let mut output = BytesMut::new();
    assert_eq!(codec.encode(reply, &mut output), None);
    String::from_utf8(output.to_vec()).unwrap()
}

fn answers(answers: Vec<Answer>) -> Reply {
    Reply::Answers(answers)
}

fn item(value: &str, version: u64) -> Answer {
    Answer::Item(Some(Item { value: value.to_owned().into(), version }))
}

/// The command that reads a part of the key `k`.
fn peek(from: i64, to: i64) -> Command {
    Command::Peek { key: key("k"), from, to }
}

/// The answer to such a command, for a string of this length.
fn peeked(part: Answer, length: i64) -> Answer {
    Answer::Nested(Some(vec![part, Answer::Integer(length)]))
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned())
}

fn set(name: &str, value: &str, expiry: Expiry, condition: Condition) -> Command {
    Command::Set { key: key(name), value: value.to_owned().into(), expiry, condition }
}

fn plain_set(name: &str, value: &str) -> Command {
    Command::set(key(name), value.to_owned())
}

fn test_of(name: &str, condition: Condition) -> Test {
    Test { key: key(name), condition }
}

fn delete_if(name: &str, condition: Condition) -> Command {
    let then = vec![Command::Delete(key(name))];
    Command::When { tests: vec![test_of(name, condition)], then }
}

/// A command, the commands of the state machine for it, their answers, and the encoded reply.
type Exchange = (&'static [&'static str], Vec<Command>, Vec<Answer>, &'static str);

fn exchanges() -> Vec<Exchange> {
    use Answer::{Done, Integer, Nested, NotStored, Stored};
    let always = Condition::Always;
    let never = Expiry::Never;
    let get = |name| Command::Get(key(name));
    let stored = || Stored { version: 3 };
    let refused = || NotStored { version: 2 };

    vec![
        (&["GET", "k"], vec![get("k")], vec![item("v", 1)], "$1\r\nv\r\n"),
        (&["get", "k"], vec![get("k")], vec![Answer::Item(None)], "$-1\r\n"),
        (&["SET", "k", "v"], vec![plain_set("k", "v")], vec![stored()], "+OK\r\n"),
        (
            &["SET", "k", "v", "EX", "10", "NX"],
            vec![set("k", "v", Expiry::AfterMs(10_000), Condition::IfAbsent)],
            vec![refused()],
            "$-1\r\n",
        ),
        (
            &["SET", "k", "v", "xx", "GET", "pxat", "9"],
            vec![Command::exchange(key("k"), set("k", "v", Expiry::AtMs(9), Condition::IfPresent))],
            vec![Nested(Some(vec![item("old", 1), stored()]))],
            "$3\r\nold\r\n",
        ),
        (
            &["SET", "k", "v", "KEEPTTL", "IFEQ", "u"],
            vec![set("k", "v", Expiry::Keep, Condition::IfValue("u".into()))],
            vec![stored()],
            "+OK\r\n",
        ),
        (
            &["SETNX", "k", "v"],
            vec![set("k", "v", never, Condition::IfAbsent)],
            vec![refused()],
            ":0\r\n",
        ),
        (
            &["PSETEX", "k", "5", "v"],
            vec![set("k", "v", Expiry::AfterMs(5), always)],
            vec![Answer::Failed(crate::request::Failure::InvalidExpiry)],
            "-ERR invalid expire time in 'psetex' command\r\n",
        ),
        (
            &["GETDEL", "k"],
            vec![Command::exchange(key("k"), Command::Delete(key("k")))],
            vec![Nested(Some(vec![item("v", 1), Integer(1)]))],
            "$1\r\nv\r\n",
        ),
        (
            &["GETEX", "k", "PERSIST"],
            vec![Command::exchange(key("k"), Command::Expire { key: key("k"), expiry: never })],
            vec![Nested(Some(vec![item("v", 1), Integer(1)]))],
            "$1\r\nv\r\n",
        ),
        (
            &["MGET", "a", "b"],
            vec![get("a"), get("b")],
            vec![item("v", 1), Answer::Item(None)],
            "*2\r\n$1\r\nv\r\n$-1\r\n",
        ),
        (
            &["MSET", "a", "1", "b", "2"],
            vec![plain_set("a", "1"), plain_set("b", "2")],
            vec![stored(), stored()],
            "+OK\r\n",
        ),
        (
            &["MSETNX", "a", "1"],
            vec![Command::When {
                tests: vec![Test { key: key("a"), condition: Condition::IfAbsent }],
                then: vec![plain_set("a", "1")],
            }],
            vec![Nested(None)],
            ":0\r\n",
        ),
        (
            &["MSETEX", "2", "a", "1", "b", "2", "EX", "9", "xx"],
            vec![Command::When {
                tests: ["a", "b"].map(|name| test_of(name, Condition::IfPresent)).to_vec(),
                then: [("a", "1"), ("b", "2")]
                    .map(|(name, value)| set(name, value, Expiry::AfterMs(9000), Condition::Always))
                    .to_vec(),
            }],
            vec![Nested(Some(vec![stored(), stored()]))],
            ":1\r\n",
        ),
        (
            &["DELEX", "k", "ifne", "v"],
            vec![delete_if("k", Condition::UnlessValue("v".into()))],
            vec![Nested(Some(vec![Integer(0)]))],
            ":0\r\n",
        ),
        (
            &["DELEX", "k", "IFDEQ", "00006C38ADF31777"],
            vec![delete_if("k", Condition::IfDigest(0x6c38_adf3_1777))],
            vec![Nested(Some(vec![Integer(1)]))],
            ":1\r\n",
        ),
        (
            &["DELIFEQ", "k", "v"],
            vec![delete_if("k", Condition::IfValue("v".into()))],
            vec![Nested(None)],
            ":0\r\n",
        ),
        (
            &["SET", "k", "v", "IFDNE", "0000000000000001"],
            vec![set("k", "v", Expiry::Never, Condition::UnlessDigest(1))],
            vec![refused()],
            "$-1\r\n",
        ),
        // The digest that Redis returns for this value. It has leading zeros.
        (
            &["DIGEST", "k"],
            vec![get("k")],
            vec![item(
                "v8lf0c11xh8ymlqztfd3eeq16kfn4sspw7fqmnuuq3k3t75em5wdizgcdw7uc26nnf961u2jkfzkjytls2kwlj7626sd",
                1,
            )],
            "$16\r\n00006c38adf31777\r\n",
        ),
        (&["DIGEST", "k"], vec![get("k")], vec![Answer::Item(None)], "$-1\r\n"),
        (
            &["DEL", "a", "b", "c"],
            ["a", "b", "c"].map(|name| Command::Delete(key(name))).to_vec(),
            vec![Integer(1), Integer(0), Integer(1)],
            ":2\r\n",
        ),
        (
            &["DECRBY", "k", "5"],
            vec![Command::Increment { key: key("k"), by: -5 }],
            vec![Integer(-5)],
            ":-5\r\n",
        ),
        (&["STRLEN", "k"], vec![peek(1, 0)], vec![peeked(item("", 1), 4)], ":4\r\n"),
        (
            &["GETRANGE", "k", "-2", "-1"],
            vec![peek(-2, -1)],
            vec![peeked(item("ur", 1), 4)],
            "$2\r\nur\r\n",
        ),
        (&["TYPE", "k"], vec![peek(1, 0)], vec![peeked(Answer::Item(None), 0)], "+none\r\n"),
        (&["TYPE", "k"], vec![peek(1, 0)], vec![peeked(item("", 1), 1)], "+string\r\n"),
        (&["TTL", "k"], vec![Command::Ttl(key("k"))], vec![Answer::Ttl(Ttl::Ms(1500))], ":2\r\n"),
        (
            &["EXPIRE", "k", "-1"],
            vec![Command::Expire { key: key("k"), expiry: Expiry::AtMs(0) }],
            vec![Integer(1)],
            ":1\r\n",
        ),
        (
            &["PEXPIREAT", "k", "7", "XX", "LT"],
            vec![Command::ExpireOnly {
                key: key("k"),
                expiry: Expiry::AtMs(7),
                only: crate::request::Only::IfAnyAndEarlier,
            }],
            vec![Integer(0)],
            ":0\r\n",
        ),
        (
            &["RENAME", "a", "b"],
            vec![Command::Rename { from: key("a"), to: key("b"), replace: true }],
            vec![Answer::Failed(crate::request::Failure::NoSuchKey)],
            "-ERR no such key\r\n",
        ),
        (
            &["MOVE", "a", "3"],
            vec![Command::Rename {
                from: key("a"),
                to: Key { db: 3, name: "a".into() },
                replace: false,
            }],
            vec![Answer::Failed(crate::request::Failure::NoSuchKey)],
            ":0\r\n",
        ),
        (&["FLUSHALL", "async"], vec![Command::Clear { db: None }], vec![Done], "+OK\r\n"),
        (
            &["SCAN", "5", "MATCH", "a*", "COUNT", "3"],
            vec![Command::Scan { db: 0, cursor: 5, count: 3, pattern: Some("a*".into()) }],
            vec![Answer::Names { cursor: 9, names: vec!["ab".into()] }],
            "*2\r\n$1\r\n9\r\n*1\r\n$2\r\nab\r\n",
        ),
    ]
}

#[test]
fn command_info_names_its_limit() {
    let args = [&["COMMAND", "INFO"][..], &["get"; 1023]].concat();
    assert_eq!(reply_of(&mut codec(), &args), "-ERR too many names, the limit is 1022\r\n");
}

/// The codec tries the previous command first, which must not change the result.
#[test]
fn a_command_is_found_whatever_the_previous_one_was() {
    let mut codec = codec();
    for _ in 0..2 {
        assert_eq!(reply_of(&mut codec, &["CLIENT", "ID"]), ":7\r\n");
        assert!(reply_of(&mut codec, &["client|id", "x"]).starts_with("-ERR unknown command"));
        assert!(reply_of(&mut codec, &["COMMAND"]).starts_with('*'));
        assert!(reply_of(&mut codec, &["COMMAND", "COUNT"]).starts_with(':'));
        request_of(&mut codec, &["GET", "k"]);
        assert!(reply_of(&mut codec, &["GET"]).starts_with("-ERR wrong number"));
    }
}

#[test]
fn an_unknown_command_gets_the_error_of_redis() {
    for (args, rest) in [(&["NONSENSE", "k"][..], "'k' "), (&["NONSENSE"], "")] {
        let text = format!("-ERR unknown command '{}', with args beginning with: ", args[0]);
        assert_eq!(reply_of(&mut codec(), args), format!("{text}{rest}\r\n"));
    }
}

#[test]
fn commands_are_executed_and_answered_as_in_redis() {
    for (args, commands, given, expected) in exchanges() {
        let mut codec = codec();
        let Request::Run { batch, consistency, session } = request_of(&mut codec, args) else {
            panic!("{args:?} is not a batch")
        };
        assert_eq!(batch, Batch::all(commands), "{args:?}");
        assert_eq!((consistency, session), (Consistency::Linearizable, None));
        assert_eq!(encode(&mut codec, &answers(given)), expected, "{args:?}");
    }
}

/// The replies are the same as those of the single commands.
/// Scripts, HTTP and the binary protocol get tokens, where a literal of RESP would be garbage.
#[test]
fn a_reply_in_tokens_is_the_value_of_the_reply_in_resp3() {
    let local: &[&[&str]] = &[
        &["PING"],
        &["SAVE"],
        &["DEBUG", "SLEEP", "0"],
        &["CONFIG", "GET", "*"],
        &["COMMAND", "DOCS"],
        &["CLIENT", "GETNAME"],
        &["GET"],
        &["NONSENSE", "\r\n"],
        &["ACL", "SETUSER", "app"],
    ];
    let local = local.iter().map(|&args| (args, vec![Answer::Done]));
    let exchanged = exchanges().into_iter().map(|(args, _, given, ..)| (args, given));

    for (args, given) in exchanged.chain(local) {
        let [resp3, tokens] = [Dialect::Resp3, Dialect::Tokens].map(|dialect| {
            let mut codec = codec();
            let mut output = BytesMut::new();
            codec.session.state.dialect = dialect;
            match decode_all(&mut codec, &command_bytes(args)).remove(0) {
                Decoded::EncodedReply(bytes) | Decoded::DelayedReply(_, bytes) => return bytes,
                _ => assert_eq!(codec.encode(&answers(given.clone()), &mut output), None),
            }
            output.freeze()
        });

        let value = value_of(tokens).unpacked().unwrap();
        assert_eq!(Dialect::Resp3.encode(|out| out.value(&value)), resp3, "{args:?}");
    }
}

#[test]
fn a_transaction_is_a_single_batch() {
    let mut codec = codec();
    assert_eq!(reply_of(&mut codec, &["MULTI"]), "+OK\r\n");

    let mut all = Vec::new();
    let mut all_answers = Vec::new();
    let mut replies = String::new();
    for (args, commands, answers, reply) in exchanges() {
        assert_eq!(reply_of(&mut codec, args), "+QUEUED\r\n", "{args:?}");
        all.extend(commands);
        all_answers.extend(answers);
        replies += reply;
    }
    assert_eq!(reply_of(&mut codec, &["ECHO", "hi"]), "+QUEUED\r\n");

    let Request::Run { batch, .. } = request_of(&mut codec, &["EXEC"]) else {
        panic!("not a batch")
    };
    assert_eq!(batch.commands, all);
    let expected = format!("*{}\r\n{replies}$2\r\nhi\r\n", exchanges().len() + 1);
    assert_eq!(encode(&mut codec, &answers(all_answers)), expected);
    assert_eq!(reply_of(&mut codec, &["EXEC"]), "-ERR EXEC without MULTI\r\n");
}

#[test]
fn a_watched_key_guards_the_transaction() {
    let mut codec = codec();
    let mut input = BytesMut::new();
    for args in [&["GET", "x"][..], &["WATCH", "a", "b"], &["MULTI"], &["GET", "a"], &["EXEC"]] {
        input.extend_from_slice(&command_bytes(args));
    }

    assert!(matches!(codec.decode(&mut input), Ok(Some(Decoded::Request(_)))), "GET");
    assert!(!codec.awaits_reply());
    assert!(matches!(codec.decode(&mut input), Ok(Some(Decoded::Request(_)))), "WATCH");
    assert!(codec.awaits_reply(), "EXEC needs the versions that WATCH reads");
    encode(&mut codec, &answers(vec![Answer::Item(None)]));
    assert!(codec.awaits_reply(), "only GET is answered");
    encode(&mut codec, &answers(vec![peeked(item("", 5), 1), peeked(Answer::Item(None), 0)]));
    assert!(!codec.awaits_reply());

    let rest: Vec<_> = std::iter::from_fn(|| codec.decode(&mut input).unwrap()).collect();
    let Some(Decoded::Request(Request::Run { batch, .. })) = rest.last() else {
        panic!("{rest:?}")
    };
    let guard = |name, version| Guard { key: key(name), version };
    assert_eq!(batch.guards, [guard("a", 5), guard("b", 0)]);
    assert_eq!(encode(&mut codec, &Reply::GuardFailed), "*-1\r\n");

    // EXEC ends the watch even if it fails.
    decode_all(&mut codec, &command_bytes(&["MULTI"]));
    let Request::Run { batch, .. } = request_of(&mut codec, &["EXEC"]) else {
        panic!("not a batch")
    };
    assert_eq!(batch, Batch::default());
}

/// Otherwise one transaction could keep the node busy for seconds, and it would answer no
/// heartbeat.
#[test]
fn slow_commands_in_a_transaction_are_limited() {
    let mut codec = codec();
    decode_all(&mut codec, &command_bytes(&["MULTI"]));
    for _ in 0..16 {
        assert_eq!(reply_of(&mut codec, &["LCS", "a", "b"]), "+QUEUED\r\n");
        assert_eq!(reply_of(&mut codec, &["CLIENT", "KILL", "x"]), "+QUEUED\r\n");
    }
    assert!(reply_of(&mut codec, &["TIME"]).starts_with("-ERR a transaction can have at most 32"));
    assert!(reply_of(&mut codec, &["EXEC"]).starts_with("-EXECABORT"));
}

/// Clients often pipeline WATCH and EXEC without checking the reply to WATCH, because it hardly fails
/// in Redis.
#[test]
fn a_failed_watch_makes_the_next_exec_fail_unless_the_watches_end_first() {
    let failures: [fn(&mut RespCodec) -> String; 3] = [
        |codec| {
            request_of(codec, &["WATCH", "a"]);
            encode(codec, &Reply::Error(ErrorKind::NoLeader, "no leader, not applied".to_owned()))
        },
        |codec| reply_of(codec, &["WATCH"]),
        |codec| reply_of(codec, &vec!["WATCH"; MAX_PARTS + 2]),
    ];

    for fail in failures {
        for ending in [&["UNWATCH"][..], &["MULTI", "DISCARD"], &["RESET"], &["MULTI", "EXEC"]] {
            let mut codec = codec();
            assert!(fail(&mut codec).starts_with('-'));
            for &command in ending {
                let is_aborted = reply_of(&mut codec, &[command])
                    == "-EXECABORT Transaction discarded because of: an earlier WATCH failed\r\n";
                assert_eq!(is_aborted, command == "EXEC");
            }
            reply_of(&mut codec, &["MULTI"]);
            request_of(&mut codec, &["EXEC"]);
        }
    }
}

/// Otherwise a client could fill the memory by watching the same keys again and again.
#[test]
fn watched_keys_are_limited_and_counted() {
    let mut codec = codec();
    for _ in 0..3 {
        request_of(&mut codec, &["WATCH", "a", "a"]);
        encode(&mut codec, &answers(vec![item("v", 5)]));
    }
    assert_eq!(codec.session.state.watched.len(), 1);
    assert!(codec.buffered_bytes() > 0);

    let names: Vec<String> = (0..MAX_PARTS).map(|i| format!("k{i}")).collect();
    let args: Vec<&str> = std::iter::once("WATCH").chain(names.iter().map(|n| &n[..])).collect();
    assert!(
        reply_of(&mut codec, &args).starts_with("-ERR the watched keys exceed the limit of 110000")
    );

    assert_eq!(reply_of(&mut codec, &["UNWATCH"]), "+OK\r\n");
    assert_eq!(codec.buffered_bytes(), 0);
}

#[test]
fn settings_of_a_transaction_remain_only_if_it_succeeds() {
    for reply in [answers(vec![]), Reply::GuardFailed] {
        let mut codec = codec();
        decode_all(&mut codec, &command_bytes(&["MULTI"]));
        assert_eq!(reply_of(&mut codec, &["SELECT", "3"]), "+QUEUED\r\n");
        request_of(&mut codec, &["EXEC"]);
        assert!(codec.awaits_reply());
        encode(&mut codec, &reply);

        let db = if reply == Reply::GuardFailed { 0 } else { 3 };
        let Request::Run { batch, .. } = request_of(&mut codec, &["GET", "k"]) else {
            panic!("not a batch")
        };
        assert_eq!(batch.commands, [Command::Get(Key { db, name: "k".into() })]);
    }
}

#[test]
fn keys_scans_the_database_in_steps() {
    let mut codec = codec();
    request_of(&mut codec, &["KEYS", "*"]);
    assert!(codec.awaits_reply());

    let names = |cursor, name: &'static str| {
        answers(vec![Answer::Names { cursor, names: vec![name.into()] }])
    };
    let mut output = BytesMut::new();
    let more = codec.encode(&names(9, "a"), &mut output);
    let Some(Request::Run { batch, consistency, .. }) = more else {
        panic!("the scan has to continue")
    };
    assert!(matches!(batch.commands[..], [Command::Scan { cursor: 9, .. }]));
    assert_eq!(consistency, Consistency::Linearizable, "the next step may go to another shard");
    assert!(output.is_empty() && codec.awaits_reply());

    assert_eq!(encode(&mut codec, &names(0, "b")), "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    assert!(!codec.awaits_reply());
}

#[test]
fn randomkey_asks_again_until_it_has_a_key_or_the_database_is_empty() {
    let mut codec = codec();
    request_of(&mut codec, &["RANDOMKEY"]);
    let none = |cursor| answers(vec![Answer::Names { cursor, names: vec![] }]);
    let mut output = BytesMut::new();
    assert!(codec.encode(&none(9), &mut output).is_some(), "the search continues");
    assert_eq!(encode(&mut codec, &none(0)), "$-1\r\n");
}

#[test]
fn hello_switches_the_version_for_later_commands() {
    let mut codec = codec();
    // The reply has the version that was in use when the command arrived.
    request_of(&mut codec, &["GET", "k"]);
    let hello = reply_of(&mut codec, &["HELLO", "3", "AUTH", "default", "x", "SETNAME", "me"]);
    assert!(hello.starts_with("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n7.4.0"));
    assert!(hello.contains("$5\r\nproto\r\n:3\r\n$2\r\nid\r\n:7\r\n"), "{hello}");

    request_of(&mut codec, &["GET", "k"]);
    let nothing = answers(vec![Answer::Item(None)]);
    assert_eq!(encode(&mut codec, &nothing), "$-1\r\n");
    assert_eq!(encode(&mut codec, &nothing), "_\r\n");
    assert_eq!(reply_of(&mut codec, &["CLIENT", "GETNAME"]), "$2\r\nme\r\n");

    assert_eq!(reply_of(&mut codec, &["HELLO", "4"]), "-NOPROTO unsupported protocol version\r\n");
    assert_eq!(reply_of(&mut codec, &["RESET"]), "+RESET\r\n");
    assert_eq!(reply_of(&mut codec, &["CLIENT", "GETNAME"]), "$-1\r\n");
}

#[test]
fn replies_can_be_switched_off() {
    let mut codec = codec();
    let mut all = command_bytes(&["CLIENT", "REPLY", "SKIP"]);
    all.extend(command_bytes(&["SET", "k", "v"]));
    all.extend(command_bytes(&["PING"]));
    all.extend(command_bytes(&["CLIENT", "REPLY", "OFF"]));
    all.extend(command_bytes(&["PING"]));
    all.extend(command_bytes(&["CLIENT", "REPLY", "ON"]));

    let decoded: Vec<_> = decode_all(&mut codec, &all)
        .into_iter()
        .filter(|decoded| *decoded != Decoded::NoReply)
        .collect();
    let reply = |bytes: &'static str| Decoded::EncodedReply(bytes.into());
    assert!(matches!(decoded[0], Decoded::Request(_)));
    assert_eq!(decoded[1..], [reply("+PONG\r\n"), reply("+OK\r\n")]);
    assert_eq!(encode(&mut codec, &answers(vec![Answer::Stored { version: 1 }])), "");
}

#[test]
fn errors_say_whether_the_request_was_applied() {
    let table = [
        (ErrorKind::NoLeader, "no leader, not applied", "-CLUSTERDOWN no leader, not applied\r\n"),
        (
            ErrorKind::Unknown,
            "may or may not have been applied",
            "-UNKNOWN may or may not have been applied\r\n",
        ),
        (
            ErrorKind::OutOfMemory,
            "x",
            "-OOM command not allowed when used memory > 'maxmemory'.\r\n",
        ),
        (ErrorKind::DiskFull, "disk full, not applied", "-MISCONF disk full, not applied\r\n"),
        (ErrorKind::Busy, "x", "-BUSY x\r\n"),
        (ErrorKind::OutOfMemory, "OOM x", "-OOM x\r\n"),
        (ErrorKind::Invalid, "5 bytes", "-ERR 5 bytes\r\n"),
    ];
    for (kind, reason, expected) in table {
        let mut codec = codec();
        request_of(&mut codec, &["SET", "k", "v"]);
        assert_eq!(encode(&mut codec, &Reply::Error(kind, reason.to_owned())), expected);
    }
}

#[test]
fn a_reply_that_is_too_large_becomes_an_error() {
    let limits = Limits { reply_bytes: 100, ..Limits::default() };
    let mut codec = RespCodec::new(limits, 1, 1);
    request_of(&mut codec, &["MGET", "a", "b"]);
    let long = item(&"x".repeat(60), 1);
    let reply = encode(&mut codec, &answers(vec![long.clone(), long]));
    assert!(reply.starts_with("-ERR the reply would exceed the limit of 100 bytes"), "{reply}");

    request_of(&mut codec, &["GETDEL", "a"]);
    let reply = encode(&mut codec, &answers(vec![item(&"x".repeat(99), 1), Answer::Integer(1)]));
    assert_eq!(reply, "-UNKNOWN done, but the reply is too large to send\r\n");
}

/// The limit for replies must not apply to values that WATCH reads. Otherwise the key would not be
/// watched, and an update could get lost.
#[test]
fn large_values_can_be_watched() {
    let limits = Limits { reply_bytes: 100, ..Limits::default() };
    let mut codec = RespCodec::new(limits, 1, 1);
    let long = || answers(vec![item(&"x".repeat(200), 7)]);
    request_of(&mut codec, &["WATCH", "a"]);
    assert_eq!(encode(&mut codec, &long()), "+OK\r\n");

    decode_all(&mut codec, &command_bytes(&["MULTI"]));
    decode_all(&mut codec, &command_bytes(&["GET", "a"]));
    decode_all(&mut codec, &command_bytes(&["SELECT", "3"]));
    let Request::Run { batch, .. } = request_of(&mut codec, &["EXEC"]) else {
        panic!("not a batch")
    };
    assert_eq!(batch.guards, [Guard { key: key("a"), version: 7 }]);
    assert!(encode(&mut codec, &long()).starts_with("-UNKNOWN done"));
    assert_eq!(codec.session.state.settings.db, 3);
}

/// Otherwise one command could check half a million conditions for every client.
#[test]
fn commands_with_much_work_per_argument_accept_few_arguments() {
    let mut codec = codec();
    for args in [["CLIENT", "KILL"], ["CONFIG", "GET"], ["CONFIG", "SET"]] {
        let args = [&args[..], &["LADDR"; 128]].concat();
        assert_eq!(reply_of(&mut codec, &args), "-ERR syntax error\r\n");
    }
    assert_eq!(reply_of(&mut codec, &["CONFIG", "GET", &"[".repeat(300)]), "-ERR syntax error\r\n");

    let again = [&["WATCH"][..], &vec!["a"; MAX_PARTS + 1]].concat();
    assert!(
        reply_of(&mut codec, &again)
            .starts_with("-ERR the watched keys exceed the limit of 110000")
    );
}

/// Otherwise a client could fill the memory by queueing commands without ever sending EXEC.
#[test]
fn the_size_of_a_transaction_is_limited() {
    let limits = Limits { request_bytes: 10_000, ..Limits::default() };
    let mut codec = RespCodec::new(limits, 1, 1);
    decode_all(&mut codec, &command_bytes(&["MULTI"]));
    let value = "x".repeat(1000);
    let refused = (0..20).find(|_| reply_of(&mut codec, &["SET", "k", &value]) != "+QUEUED\r\n");
    assert!(refused.is_some_and(|count| count < 10), "{refused:?}");
    let held =
        codec.session.state.transaction.as_ref().map(|transaction| transaction.commands.len());
    assert_eq!(held, Some(0), "the queued commands are dropped");
    assert!(reply_of(&mut codec, &["EXEC"]).starts_with("-EXECABORT"));
}

#[test]
fn a_limit_that_is_met_while_queueing_cancels_the_transaction() {
    let long = "x".repeat(70_000);
    let too_much: [&[&str]; 6] = [
        &[&["SUNIONSTORE", "target"][..], &["source"; 10_000]].concat(),
        &["SETRANGE", "key", "20000000", "part"],
        &["CLIENT", "SETNAME", &long],
        &["CLIENT", "SETINFO", "LIB-NAME", &long],
        &["SUBSCRIBE", &long],
        &["CONFIG", "GET", &long],
    ];
    for args in too_much {
        let mut codec = codec();
        reply_of(&mut codec, &["MULTI"]);
        assert!(reply_of(&mut codec, args).starts_with("-ERR"), "{}", args[0]);
        assert_eq!(reply_of(&mut codec, &["DEL", "source"]), "+QUEUED\r\n");
        assert!(reply_of(&mut codec, &["EXEC"]).starts_with("-EXECABORT"), "{}", args[0]);
    }

    let mut subscriber = codec();
    let channels = [&["SUBSCRIBE"][..], &["news"; 20_000]].concat();
    reply_of(&mut subscriber, &["MULTI"]);
    let refused = (0..6).find(|_| reply_of(&mut subscriber, &channels) != "+QUEUED\r\n");
    assert_eq!(refused, Some(5), "the queued subscriptions count too");

    // Redis gives these errors too, and only in the reply to EXEC.
    for args in [["SETRANGE", "key", "600000000", "part"], ["SETRANGE", "key", "-1", "part"]] {
        let mut codec = codec();
        reply_of(&mut codec, &["MULTI"]);
        assert_eq!(reply_of(&mut codec, &args), "+QUEUED\r\n");
        request_of(&mut codec, &["EXEC"]);
    }
}

/// The memory of a queued command is far more than its arguments, but only those count for the limit.
#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn the_longest_transaction_fits_and_counts_its_allocations() {
    let mut codec = codec();
    reply_of(&mut codec, &["MULTI"]);
    // RQ's commands have about this size.
    let value = "v".repeat(200);
    for _ in 0..MAX_PARTS {
        assert_eq!(reply_of(&mut codec, &["HSET", "hash", "field", &value]), "+QUEUED\r\n");
    }
    assert!(codec.buffered_bytes() > MAX_PARTS * 630, "{}", codec.buffered_bytes());
}

#[test]
fn a_transaction_counts_the_arguments_that_its_keys_keep_in_memory() {
    let limits = Limits { request_bytes: 10_000, ..Limits::default() };
    let mut codec = RespCodec::new(limits, 1, 1);
    decode_all(&mut codec, &command_bytes(&["MULTI"]));
    let args = ["SET", "k", "v", "EX", &"0".repeat(1000), "EX", "10"];
    let refused = (0..20).find(|_| reply_of(&mut codec, &args) != "+QUEUED\r\n");
    assert!(refused.is_some_and(|count| count < 10), "{refused:?}");
}

/// The texts are those of Redis 7.0. The one for a long value also names the limit.
#[test]
fn protocol_errors_have_the_texts_of_redis() {
    let table: &[(&[u8], &str)] = &[
        (b"*x\r\n", "invalid multibulk length"),
        (b"*2097153\r\n", "invalid multibulk length"),
        (b"*1\r\n+PING\r\n", "expected '$', got '+'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$x\r\n", "invalid bulk length"),
        (
            b"*1\r\n$16777217\r\n",
            "invalid bulk length: a size of 16777217 is over the limit of 16777216",
        ),
        (b"get \"k\r\n", "unbalanced quotes in request"),
        (b"get \"k\"x\r\n", "unbalanced quotes in request"),
    ];
    for (bytes, reason) in table {
        let mut codec = codec();
        let error = codec.decode(&mut BytesMut::from(*bytes)).unwrap_err();
        let mut farewell = BytesMut::new();
        codec.farewell(&error, &mut farewell);
        let expected = format!("-ERR Protocol error: {reason}\r\n");
        assert_eq!(farewell, expected.as_bytes(), "{}", bytes.escape_ascii());
    }
}

#[test]
fn endless_lines_are_refused() {
    for (begin, reason) in [
        (&b"*"[..], "too big mbulk count string"),
        (b"*1\r\n$", "too big bulk count string"),
        (b"get ", "too big inline request"),
    ] {
        let mut input = BytesMut::from(begin);
        input.resize(70_000, b'1');
        let error = codec().decode(&mut input).unwrap_err();
        assert_eq!(error, ProtocolError::Resp(reason));
    }
}

#[test]
fn a_line_is_split_as_in_a_shell() {
    let args = |line: &str| {
        let args = parse::split_args(line.as_bytes()).unwrap();
        args.from(0).map(|arg| arg.escape_ascii().to_string()).collect::<Vec<_>>()
    };
    assert_eq!(args("  set  k  v "), ["set", "k", "v"]);
    assert_eq!(args(r#"set "a b" 'c d'"#), ["set", "a b", "c d"]);
    assert_eq!(args(r#"set "\x41\n\"" 'it\'s'"#), ["set", "A\\n\\\"", "it\\'s"]);
    assert_eq!(args(r#"set "" '\n'"#), ["set", "", "\\\\n"]);
    assert!(args("").is_empty());
}

#[test]
fn arguments_share_the_memory_of_the_input() {
    let bytes = command_bytes(&["SET", "key", "value"]);
    let mut input = BytesMut::from(&bytes[..]);
    let range = input.as_ptr_range();
    let range = range.start as usize..range.end as usize;
    let Ok(Some(Decoded::Request(Request::Run { batch, .. }))) = codec().decode(&mut input) else {
        panic!("not a batch")
    };
    let Command::Set { key, value, .. } = &batch.commands[0] else { panic!("not a SET") };
    assert!(range.contains(&(value.as_ptr() as usize)));
    assert!(range.contains(&(key.name.as_ptr() as usize)));
}

#[test]
fn a_queued_or_blocked_command_does_not_keep_its_input_buffer() {
    let transaction: &[&[&str]] =
        &[&["MULTI"], &["SET", "k", "v"], &["HSET", "h", "f", "v"], &["CONFIG", "GET", "port"]];
    for commands in [transaction, &[&["BLPOP", "jobs", "0"]]] {
        let mut codec = codec();
        let mut input = BytesMut::with_capacity(1 << 20);
        for args in commands {
            input.extend_from_slice(&command_bytes(args));
        }
        let kept = Vec::from_iter(std::iter::from_fn(|| codec.decode(&mut input).unwrap()));
        assert_eq!(kept.len(), commands.len());
        assert!(input.try_reclaim(1 << 20), "{commands:?} share the buffer");
    }
}

#[test]
fn plain_reads_are_told_from_other_requests() {
    let codec = RespCodec::new(Limits::default(), 1, 1);
    let measure = |input: &str| codec.measure_plain_reads(input.as_bytes());
    let get = "*2\r\n$3\r\nget\r\n$1\r\na\r\n";
    let hget = "*3\r\n$4\r\nHGET\r\n$1\r\nb\r\n$1\r\nf\r\n";
    for end in 0..hget.len() {
        assert_eq!(measure(&format!("{get}{}", &hget[..end])), Some(get.len()), "{end}");
    }
    assert_eq!(measure(&format!("{get}{hget}")), Some(get.len() + hget.len()));

    let long_write = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2000000\r\n{}", "v".repeat(2000));
    let names = ["del", "subscribe", "xread", "evalsha_ro", "watch", "unknown"];
    let others = names.map(|name| format!("*2\r\n${}\r\n{name}\r\n$1\r\na\r\n", name.len()));
    for other in others.iter().chain([&long_write, &"SET a b\r\n".to_owned()]) {
        assert_eq!(measure(&format!("{get}{other}{get}")), None, "{other}");
    }
}

#[test]
fn the_keys_of_pending_reads_are_found() {
    let keys = |input: &str| -> Vec<String> {
        let keys = RespCodec::new(Limits::default(), 1, 1).peek_keys(input.as_bytes()).names;
        keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    };
    let get = |key: &str| format!("*2\r\n$3\r\nget\r\n${}\r\n{key}\r\n", key.len());
    let hget = "*3\r\n$4\r\nHGET\r\n$1\r\nb\r\n$1\r\nf\r\n";
    let all = get("a") + hget + &get("") + "*1\r\n$4\r\nPING\r\n" + &get("c");
    assert_eq!(keys(&all), ["a", "b", ""], "the list ends at a command without a key");

    let whole = get("a") + &get("longer");
    for end in 0..whole.len() {
        let found = keys(&whole[..end]);
        assert!(found.iter().zip(["a", "longer"]).all(|(found, key)| found == key), "{end}");
    }
    assert_eq!(keys("*2\r\n$3\r\nGET\r\n$-1\r\n"), [""; 0]);
    assert_eq!(keys("*2\r\n$3\r\nGET\r\n$999999\r\na\r\n"), [""; 0]);
}

#[test]
fn the_memory_of_queued_commands_is_counted() {
    let mut codec = codec();
    decode_all(&mut codec, &command_bytes(&["MULTI"]));
    decode_all(&mut codec, &b"PING\n".repeat(10_000));
    assert!(codec.buffered_bytes() >= 10_000 * size_of::<ReplyShape>());
}

#[test]
fn an_idle_connection_releases_the_memory_of_its_pipeline() {
    let mut codec = codec();
    for _ in 0..1000 {
        assert!(matches!(request_of(&mut codec, &["SET", "k", "v"]), Request::Run { .. }));
    }

    let stored = answers(vec![Answer::Stored { version: 1 }]);
    for _ in 0..1000 {
        assert_eq!(encode(&mut codec, &stored), "+OK\r\n");
    }
    assert!(codec.session.has_idle_capacity());
}

#[test]
fn too_many_arguments_are_refused_before_they_become_commands() {
    let args = [&["INFO"][..], &["k"; 30_000]].concat();
    assert_eq!(reply_of(&mut codec(), &args), "-ERR 30001 arguments exceed the limit of 20016\r\n");
}

#[test]
fn many_keys_are_packed_as_they_arrive() {
    use crate::request::{Many, Verb::*};
    let names: Vec<_> = (0..30_000).map(|number| format!("key:{number}")).collect();
    let verbs = [Delete, Delete, Exists, Exists, Get, Set];
    for (name, verb) in ["DEL", "unlink", "EXISTS", "Touch", "MGET", "MSET"].into_iter().zip(verbs)
    {
        let mut codec = codec();
        let mut input = BytesMut::new();
        reply_of(&mut codec, &["SELECT", "3"]);

        let args: Vec<_> = [name].into_iter().chain(names.iter().map(String::as_str)).collect();
        let bytes = command_bytes(&args);
        for piece in bytes[..bytes.len() - 1].chunks(9973) {
            input.extend_from_slice(piece);
            assert!(codec.decode(&mut input).unwrap().is_none());
        }

        let many = Many::new(verb, 3, names.iter().map(String::as_bytes)).unwrap();
        assert_eq!(codec.buffered_bytes(), many.list().len() - 4 - "key:29999".len());
        assert!(codec.has_long_list());

        input.extend_from_slice(b"\n");
        let Some(Decoded::Request(request)) = codec.decode(&mut input).unwrap() else { panic!() };
        assert!(!codec.has_long_list());
        assert!(request == Request::run(Command::Many(many)), "{name}");
    }
}

#[test]
fn room_for_many_keys_is_reserved_once_and_only_after_many_have_arrived() {
    let mut codec = codec();
    let key = b"$20\r\nkey:0000000000000000\r\n";
    let mut input = BytesMut::from(&b"*2000000\r\n$3\r\nDEL\r\n"[..]);
    let capacities = [4800, 200, 100_000].map(|count| {
        input.extend_from_slice(&key.repeat(count));
        assert!(codec.decode(&mut input).unwrap().is_none());
        input.capacity() >> 20
    });
    assert_eq!(capacities, [0, 32, 32]);
}

#[test]
fn a_client_without_a_login_gets_no_room_for_many_keys() {
    struct Stranger;
    impl NodeContext for Stranger {
        fn view(&self) -> NodeView<'_> {
            NodeView::default()
        }

        fn records(&mut self) -> &mut Records {
            unreachable!("no command runs")
        }

        fn has_login(&self) -> bool {
            false
        }
    }

    let mut codec = codec();
    let key = b"$20\r\nkey:0000000000000000\r\n";
    let mut input = BytesMut::from(&b"*2000000\r\n$3\r\nDEL\r\n"[..]);
    input.extend_from_slice(&key.repeat(10_000));
    let capacity = input.capacity();
    assert!(codec.decode_with(&mut input, &mut Stranger).unwrap().is_none());
    assert_eq!((input.capacity(), codec.buffered_bytes()), (capacity, 0));
}
