//! The simulator's own idea of Redis: the commands that a line stands for, and the replies in RESP3.
//!
//! The oracle compares the product's front end and scripts with this, so it doesn't use their code.
//! It knows only the commands that the simulated clients send.

use bytes::Bytes;
use raftcache::request::{Answer, Call, Command, Condition, Expiry, Failure, Key, Ttl, Value};

/// The commands on keys for a Redis command with its arguments. MGET, MSET and WATCH have one
/// for each key, and all others have one.
pub fn commands_of(db: u8, arguments: &[String]) -> Vec<Command> {
    let key = |name: &str| Key { db, name: name.to_owned().into() };
    let set = |name, value: &str, expiry, condition| Command::Set {
        key: key(name),
        value: value.to_owned().into(),
        expiry,
        condition,
    };

    let words = Vec::from_iter(arguments.iter().map(String::as_str));
    let command = match words[..] {
        ["MGET", ref names @ ..] => {
            return names.iter().map(|name| Command::Get(key(name))).collect();
        }
        ["MSET", ref pairs @ ..] => {
            let set = |pair: &[&str]| Command::set(key(pair[0]), pair[1].to_owned());
            return pairs.chunks(2).map(set).collect();
        }
        ["WATCH", ref names @ ..] => {
            let peek = |name: &&str| Command::Peek { key: key(name), from: 1, to: 0 };
            return names.iter().map(peek).collect();
        }

        ["GET", name] => Command::Get(key(name)),
        ["EXISTS", name] => Command::Exists(key(name)),
        ["PTTL", name] => Command::Ttl(key(name)),
        ["DBSIZE"] => Command::Count { db },
        ["SET", name, value] => set(name, value, Expiry::Never, Condition::Always),
        ["SET", name, value, "NX"] => set(name, value, Expiry::Never, Condition::IfAbsent),
        ["SET", name, value, "XX"] => set(name, value, Expiry::Never, Condition::IfPresent),
        ["SET", name, value, "PX", ms] => {
            set(name, value, Expiry::AfterMs(ms.parse().unwrap()), Condition::Always)
        }
        ["DEL", name] => Command::Delete(key(name)),
        ["INCR", name] => Command::Increment { key: key(name), by: 1 },
        ["COPY", from, to] => Command::Copy { from: key(from), to: key(to), replace: false },
        ["FLUSHDB"] => Command::Clear { db: Some(db) },
        _ => {
            let call = Call::parse(db, &words);
            Command::Call(call.unwrap_or_else(|_| panic!("add {words:?} to `commands_of`")))
        }
    };
    vec![command]
}

/// An answer as a client of Redis sees it, which is without versions.
pub fn shown(answer: &Answer) -> Value {
    match answer {
        Answer::Done | Answer::Stored { .. } => Value::Status("OK".to_owned()),
        Answer::NotStored { .. } | Answer::Item(None) => Value::Null,
        Answer::Item(Some(item)) => Value::Bytes(item.value.clone()),
        Answer::Integer(number) => Value::Integer(*number),
        Answer::Ttl(Ttl::Absent) => Value::Integer(-2),
        Answer::Ttl(Ttl::Never) => Value::Integer(-1),
        Answer::Ttl(Ttl::Ms(ms)) => Value::Integer(*ms as i64),
        Answer::Failed(Failure::NoSuchKey) => Value::Integer(0),
        Answer::Value(value) => with_one_nil(value.clone().unpacked().unwrap()),
        other => Value::Error(format!("{other:?}")),
    }
}

/// Replaces the nil of lists, which RESP3 doesn't have.
fn with_one_nil(value: Value) -> Value {
    match value {
        Value::NullList => Value::Null,
        Value::List(elements) => Value::List(elements.into_iter().map(with_one_nil).collect()),
        value => value,
    }
}

/// Appends a command as a client sends it.
pub fn encode(arguments: &[String], bytes: &mut Vec<u8>) {
    bytes.extend(format!("*{}\r\n", arguments.len()).bytes());
    for argument in arguments {
        bytes.extend(format!("${}\r\n{argument}\r\n", argument.len()).bytes());
    }
}

/// Takes a reply from the start of the bytes. Returns `None` if it is incomplete.
pub fn decode(bytes: &mut &[u8]) -> Option<Value> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    let kind = bytes[0];
    let text = String::from_utf8(bytes[1..end].to_vec()).unwrap();
    *bytes = &bytes[end + 2..];

    let count = || text.parse::<usize>().unwrap();
    Some(match kind {
        b'_' => Value::Null,
        b':' => Value::Integer(text.parse().unwrap()),
        b'+' => Value::Status(text),
        b'-' => Value::Error(text),
        b'$' => {
            let string = bytes.split_off(..count() + 2)?;
            Value::Bytes(Bytes::copy_from_slice(&string[..count()]))
        }
        b'*' => Value::List((0..count()).map(|_| decode(bytes)).collect::<Option<_>>()?),
        b'~' => Value::Set((0..count()).map(|_| decode(bytes)).collect::<Option<_>>()?),
        b'%' => {
            let pairs = (0..count()).map(|_| Some((decode(bytes)?, decode(bytes)?)));
            Value::Map(pairs.collect::<Option<_>>()?)
        }
        _ => panic!("add replies of the type {} to `decode`", char::from(kind)),
    })
}
