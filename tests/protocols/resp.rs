//! Clients of RESP2 and RESP3, which use the crate `redis-protocol`.

use raftcache::request::{Answer, Command, Condition, Expiry, Failure, Item, Key, Only, Ttl};
use redis_protocol::resp2;
use redis_protocol::resp2::types::OwnedFrame as Frame2;
use redis_protocol::resp2::types::Resp2Frame as _;
use redis_protocol::resp3;
use redis_protocol::resp3::types::OwnedFrame as Frame3;

use crate::client::Client;
use crate::suite::{Call, Outcome};

/// A client that doesn't send HELLO.
pub struct Resp2;

/// A client that begins with HELLO 3.
pub struct Resp3;

/// A reply in either version. It has the types that the suite needs.
#[derive(Debug, PartialEq)]
enum Frame {
    Line(Vec<u8>),
    Error(String),
    Number(i64),
    Bulk(Vec<u8>),
    Null,
    List(Vec<Frame>),
}

impl From<Frame2> for Frame {
    fn from(frame: Frame2) -> Self {
        match frame {
            Frame2::SimpleString(text) => Self::Line(text),
            Frame2::Error(text) => Self::Error(text),
            Frame2::Integer(number) => Self::Number(number),
            Frame2::BulkString(bytes) => Self::Bulk(bytes),
            Frame2::Array(frames) => Self::List(frames.into_iter().map(Self::from).collect()),
            Frame2::Null => Self::Null,
        }
    }
}

impl From<Frame3> for Frame {
    fn from(frame: Frame3) -> Self {
        match frame {
            Frame3::SimpleString { data, .. } => Self::Line(data),
            Frame3::SimpleError { data, .. } => Self::Error(data),
            Frame3::Number { data, .. } => Self::Number(data),
            Frame3::BlobString { data, .. } => Self::Bulk(data),
            Frame3::Array { data, .. } => Self::List(data.into_iter().map(Self::from).collect()),
            Frame3::Null => Self::Null,
            other => panic!("{other:?}"),
        }
    }
}

type Args = Vec<Vec<u8>>;

fn args<const N: usize>(args: [&[u8]; N]) -> Args {
    args.map(<[u8]>::to_vec).into()
}

/// Encodes a command.
fn encoded(args: Args) -> Vec<u8> {
    let frame = Frame2::Array(args.into_iter().map(Frame2::BulkString).collect());
    let mut bytes = vec![0; frame.encode_len(false)];
    let length = resp2::encode::encode(&mut bytes, &frame, false).expect("room");
    assert_eq!(length, bytes.len());
    bytes
}

fn set(name: &[u8], value: &[u8], expiry: Expiry, condition: &Condition) -> Option<Args> {
    let mut set = args([b"SET", name, value]);
    match expiry {
        Expiry::Never => {}
        Expiry::Keep => set.extend(args([b"KEEPTTL"])),
        Expiry::AfterMs(ms) => set.extend(args([b"PX", ms.to_string().as_bytes()])),
        Expiry::AtMs(ms) => set.extend(args([b"PXAT", ms.to_string().as_bytes()])),
        _ => return None,
    }
    match condition {
        Condition::Always => {}
        Condition::IfAbsent => set.extend(args([b"NX"])),
        Condition::IfPresent => set.extend(args([b"XX"])),
        Condition::IfValue(value) => set.extend(args([b"IFEQ", value])),
        Condition::UnlessValue(value) => set.extend(args([b"IFNE", value])),
        _ => return None,
    }
    Some(set)
}

fn expire(name: &[u8], expiry: Expiry) -> Option<Args> {
    Some(match expiry {
        Expiry::Never => args([b"PERSIST", name]),
        Expiry::AfterMs(ms) => args([b"PEXPIRE", name, ms.to_string().as_bytes()]),
        Expiry::AtMs(ms) => args([b"PEXPIREAT", name, ms.to_string().as_bytes()]),
        _ => return None,
    })
}

/// The database and the arguments of a command.
fn command(of: &Command) -> Option<(u8, Args)> {
    let named = |name: &[u8], key: &Key| Some((key.db, args([name, &key.name])));
    let with_db = |key: &Key, args: Args| Some((key.db, args));
    match of {
        Command::Get(key) => named(b"GET", key),
        Command::Exists(key) => named(b"EXISTS", key),
        Command::Ttl(key) => named(b"PTTL", key),
        Command::Delete(key) => named(b"DEL", key),
        Command::Count { db } => Some((*db, args([b"DBSIZE"]))),
        Command::Clear { db } => Some(((*db)?, args([b"FLUSHDB"]))),
        Command::Set { key, value, expiry, condition } => {
            with_db(key, set(&key.name, value, *expiry, condition)?)
        }
        Command::Expire { key, expiry: until } => with_db(key, expire(&key.name, *until)?),
        Command::ExpireOnly { key, expiry: until, only: Only::IfLater } => {
            let args = [expire(&key.name, *until)?, args([b"GT"])].concat();
            with_db(key, args)
        }
        Command::Increment { key, by } => {
            with_db(key, args([b"INCRBY", &key.name, by.to_string().as_bytes()]))
        }
        Command::Append { key, value } => with_db(key, args([b"APPEND", &key.name, value])),
        Command::SetRange { key, offset, value } => {
            with_db(key, args([b"SETRANGE", &key.name, offset.to_string().as_bytes(), value]))
        }
        Command::Copy { from, to, replace: false } => {
            with_db(from, args([b"COPY", &from.name, &to.name]))
        }
        Command::Rename { from, to, replace: false } => {
            with_db(from, args([b"RENAMENX", &from.name, &to.name]))
        }
        _ => None,
    }
}

/// MGET or MSET, if one of them can express a batch.
fn several(commands: &[Command]) -> Option<Args> {
    let name = |of: &Command| match of {
        Command::Get(Key { db: 0, name }) => Some(name.to_vec()),
        _ => None,
    };
    let pair = |of: &Command| match of {
        Command::Set {
            key: Key { db: 0, name },
            value,
            expiry: Expiry::Never,
            condition: Condition::Always,
        } => Some(args([name, value])),
        _ => None,
    };
    let mget = commands.iter().map(name).collect::<Option<Args>>();
    let mset = commands.iter().map(pair).collect::<Option<Vec<_>>>();
    let mget = mget.map(|names| [args([b"MGET"]), names].concat());
    mget.or_else(|| Some([args([b"MSET"]), mset?.concat()].concat()))
}

/// The commands that a request takes, and the index of the one whose reply counts.
fn commands(call: &Call) -> Option<(Vec<Args>, usize)> {
    let single = |of: &Command| {
        let (db, command) = command(of)?;
        Some(match db {
            0 => (vec![command], 0),
            db => {
                let there = args([b"SELECT", db.to_string().as_bytes()]);
                (vec![there, command, args([b"SELECT", b"0"])], 1)
            }
        })
    };
    match call {
        Call::Ping => Some((vec![args([b"PING"])], 0)),
        Call::Leader => Some((vec![args([b"LEADER"])], 0)),
        Call::Stale(of) => {
            let (commands, _) = single(of).filter(|(commands, _)| commands.len() == 1)?;
            let [there, back] = [b"READONLY", &b"READWRITE"[..]].map(|word| vec![args([word])]);
            Some(([there, commands, back].concat(), 1))
        }
        Call::Run(batch) => match &batch[..] {
            [of] => single(of),
            batch => match several(batch) {
                Some(command) => Some((vec![command], 0)),
                None => {
                    let of_db_0 = |of| command(of).filter(|(db, _)| *db == 0);
                    let all: Option<Vec<_>> = batch.iter().map(|of| Some(of_db_0(of)?.1)).collect();
                    let mut all = all?;
                    all.insert(0, args([b"MULTI"]));
                    all.push(args([b"EXEC"]));
                    let last = all.len() - 1;
                    Some((all, last))
                }
            },
        },
    }
}

fn answer(of: &Command, frame: Frame) -> Answer {
    match (of, frame) {
        (Command::Get(_), Frame::Bulk(value)) => {
            Answer::Item(Some(Item { value: value.into(), version: 0 }))
        }
        (Command::Get(_), Frame::Null) => Answer::Item(None),
        (Command::Set { .. }, Frame::Line(text)) if text == b"OK" => Answer::Stored { version: 0 },
        (Command::Set { .. }, Frame::Null) => Answer::NotStored { version: 0 },
        (Command::Clear { .. }, Frame::Line(text)) if text == b"OK" => Answer::Done,
        (Command::Ttl(_), Frame::Number(-2)) => Answer::Ttl(Ttl::Absent),
        (Command::Ttl(_), Frame::Number(-1)) => Answer::Ttl(Ttl::Never),
        (Command::Ttl(_), Frame::Number(ms)) => {
            Answer::Ttl(Ttl::Ms(ms.try_into().expect("time left")))
        }
        (_, Frame::Number(number)) => Answer::Integer(number),
        (of, Frame::Error(text)) => Answer::Failed(match &text[..] {
            "ERR value is not an integer or out of range" => Failure::NotAnInteger,
            "ERR increment or decrement would overflow" => Failure::Overflow,
            "ERR invalid expire time in 'pexpire' command" => Failure::InvalidExpiry,
            text => panic!("{text} to {of:?}"),
        }),
        (of, frame) => panic!("{frame:?} to {of:?}"),
    }
}

fn outcome(call: &Call, frame: Frame) -> Outcome {
    match (call, frame) {
        (Call::Ping, Frame::Line(text)) if text == b"PONG" => Outcome::Pong,
        (Call::Leader, Frame::Bulk(text) | Frame::Line(text)) => {
            Outcome::Leader(String::from_utf8(text).expect("an address"))
        }
        (Call::Stale(of), frame) => Outcome::Answers(vec![answer(of, frame)]),
        (Call::Run(batch), frame) => Outcome::Answers(match (&batch[..], frame) {
            ([of], frame) => vec![answer(of, frame)],
            (batch, Frame::List(frames)) => {
                assert_eq!(frames.len(), batch.len(), "as many replies as commands");
                batch.iter().zip(frames).map(|(of, frame)| answer(of, frame)).collect()
            }
            // The reply to MSET.
            (batch, Frame::Line(text)) if text == b"OK" => {
                batch.iter().map(|_| Answer::Stored { version: 0 }).collect()
            }
            (batch, frame) => panic!("{frame:?} to {batch:?}"),
        }),
        (call, frame) => panic!("{frame:?} to {call:?}"),
    }
}

/// Decodes a reply for each command of the request, and returns the one that counts.
fn decode(
    call: &Call,
    input: &[u8],
    decode: impl Fn(&[u8]) -> Option<(Frame, usize)>,
) -> Option<(Outcome, usize)> {
    let (commands, which) = commands(call).expect("the request was sent");
    let (mut frames, mut at) = (Vec::new(), 0);
    for _ in commands {
        let (frame, length) = decode(&input[at..])?;
        frames.push(frame);
        at += length;
    }
    let ours = frames.swap_remove(which);
    let others = |frame: &Frame| match frame {
        Frame::Line(text) => text == b"OK" || text == b"QUEUED",
        _ => false,
    };
    assert!(frames.iter().all(others), "{frames:?}");
    Some((outcome(call, ours), at))
}

/// RESP has no conditions on versions.
const UNSUPPORTED: &str = "if-version: holds, fails\n";

impl Client for Resp2 {
    fn name(&self) -> &'static str {
        "resp2"
    }

    fn encode(&self, call: &Call) -> Option<Vec<u8>> {
        Some(commands(call)?.0.into_iter().flat_map(encoded).collect())
    }

    fn decode(&self, call: &Call, input: &[u8]) -> Option<(Outcome, usize)> {
        decode(call, input, |input| {
            let decoded = resp2::decode::decode(input).expect("RESP");
            decoded.map(|(frame, length)| (frame.into(), length))
        })
    }

    fn unsupported(&self) -> &'static str {
        UNSUPPORTED
    }

    fn fragments(&self) -> Vec<Vec<u8>> {
        let parts = [
            "SET ",
            "GET ",
            "MULTI\r\n",
            "EXEC\r\n",
            "WATCH ",
            "k ",
            "v ",
            "1 ",
            "-1 ",
            "EX ",
            "NX ",
            "KEYS ",
            "* ",
            "HELLO ",
            "3 ",
            "SCAN ",
            "0 ",
            "MSET ",
            "LCS ",
            "EXPIRE ",
            "SELECT ",
            "\"\" ",
            "\"\\x",
            "'",
            "9223372036854775807 ",
            "\r\n",
            "*1\r\n$4\r\nPING\r\n",
            "*2\r\n",
            "$3\r\nGET\r\n",
            "$1\r\nk\r\n",
            "$-1\r\n",
            "*0\r\n",
            "*-1\r\n",
        ];
        parts.map(Vec::from).into()
    }

    fn reply_to_long_key(&self) -> &'static str {
        "$-1\r\n$-1\r\n"
    }

    fn reply_to_long_value(&self) -> &'static str {
        "-ERR Protocol error: invalid bulk length: a size of 16777217 is over the limit of 16777216\r\n"
    }
}

impl Client for Resp3 {
    fn name(&self) -> &'static str {
        "resp3"
    }

    fn handshake(&self) -> Vec<u8> {
        encoded(args([b"HELLO", b"3"]))
    }

    fn encode(&self, call: &Call) -> Option<Vec<u8>> {
        Resp2.encode(call)
    }

    fn handshake_reply_bytes(&self, input: &[u8]) -> Option<usize> {
        let (frame, length) = resp3::decode::complete::decode(input).expect("RESP")?;
        assert!(matches!(frame, Frame3::Map { .. }), "{frame:?} to HELLO");
        Some(length)
    }

    fn decode(&self, call: &Call, input: &[u8]) -> Option<(Outcome, usize)> {
        decode(call, input, |input| {
            let decoded = resp3::decode::complete::decode(input).expect("RESP");
            decoded.map(|(frame, length)| (frame.into(), length))
        })
    }

    fn unsupported(&self) -> &'static str {
        UNSUPPORTED
    }

    fn fragments(&self) -> Vec<Vec<u8>> {
        Resp2.fragments()
    }

    fn reply_to_long_key(&self) -> &'static str {
        "_\r\n_\r\n"
    }

    fn reply_to_long_value(&self) -> &'static str {
        "-ERR Protocol error: invalid bulk length: a size of 16777217 is over the limit of 16777216\r\n"
    }
}
