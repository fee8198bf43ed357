//! The encoding of requests and replies in the log, in sessions and between nodes.
//!
//! ```text
//! request   | kind u8 | …
//!             0 ping
//!             1 run            options u8 (1 stale, 2 session),
//!                              session u64 and sequence u64 if there is a session, batch
//!             2 open session
//!             3 status
//!             4 join           name, peer address
//!             5 leave          name
//!             6 members
//!             7 transfer       to the voter with the most complete log
//!             8 transfer       name
//!             9 await durable  others u32, own u8, within (microseconds) u64
//!            10 usage          key
//!            11 version
//!            12 upgrade        check u8
//!            13 secure         change
//!            14 replace        name of the old member, peer address
//!            15 rebuild        name, reason
//!            16 set memory     optional maxmemory u64, optional policy u8
//!            17 shards         order
//!            18 promote        name
//! batch     | number of guards u32 | guard … | number of commands u32 | command …
//! guard     | key | version u64 |
//! key       | database u8 | length u32 | name … |
//! operation | value type u8 | number u8 | number of keys u32 | key … | length u32 | arguments …
//! call      | database u8 | RESP3 u8 | length u32 | (length u32 | argument …) …
//! many      | verb u8 (0 get, 1 exists, 2 delete, 3 set) | database u8 | number of keys u32
//!           | longest name u32 | longest value u32 | common prefix u32 | length u32 | list …
//! reply     | kind u8 | …
//!             0 guard failed
//!             1 answers        number of answers u32, answer …
//!             2 pong
//!             3 done
//!             4 session opened session u64
//!             7 error          kind u8, text
//!             8 upgrade        from u8, to u8
//! ```
//!
//! The tables in the source (`wire_enum!`) define the other types: commands, conditions, answers
//! and so on. They give the number of each variant (a u8) and its fields in order. Numbers are
//! little-endian, and a flag is a u8. Byte strings, texts and lists begin with their length, a u32.
//! An optional field begins with a flag.
//!
//! The [cluster format](crate::util::format) says which numbers may be used. Old logs must stay readable,
//! so new numbers may be added, but a number never changes its meaning. Kinds 5 and 6 of a reply
//! were members and status, which are no longer sent between nodes.
//!
//! The protocols for clients have encodings of their own, in [`protocol`](crate::protocol).

mod reply;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::BufMut;

pub use reply::{decode_reply, encode_reply};

use super::{
    Batch, Command, Condition, Consistency, DATABASES, Expiry, Guard, Key, Only, Operation,
    RebuildReason, Request, SessionStamp, Test, operation,
};
use crate::util::encoding::{
    Malformed, Reader, Wire, WireEnum, put_bytes, wire_enum, wire_structs,
};

/// The maximum length of a list, which is above the limits on batches. An item of one byte takes
/// about a hundred bytes in memory, so without this limit a large message could exhaust it.
pub const LIST_LIMIT: usize = 1 << 20;

/// The maximum number of items for which a list reserves memory before it has read them. Almost all
/// lists are shorter. If a longer one is damaged, it must not take memory for items that it doesn't
/// contain.
const RESERVED_ITEMS: usize = 64;

impl<T: Wire> Wire for Vec<T> {
    fn encode(&self, buffer: &mut Vec<u8>) {
        assert!(self.len() <= LIST_LIMIT, "the limits on batches are lower");
        buffer.put_u32_le(self.len() as u32);
        for item in self {
            item.encode(buffer);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        decode_list(reader, T::decode)
    }
}

fn decode_list<T>(
    reader: &mut Reader,
    mut item: impl FnMut(&mut Reader) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = check_length(reader.count(1)?)?;
    let mut items = Vec::with_capacity(count.min(RESERVED_ITEMS));
    for _ in 0..count {
        items.push(item(reader)?);
    }
    Ok(items)
}

/// Reads a list whose items may contain lists. The limit is on the number of items in all of them,
/// which `parts` counts.
fn decode_nested_lists<T: Wire>(
    reader: &mut Reader,
    parts: impl Fn(&T) -> usize,
) -> Result<Vec<T>, Malformed> {
    let mut sum = 0;
    decode_list(reader, |reader| {
        let item = T::decode(reader)?;
        sum = check_length(sum + parts(&item))?;
        Ok(item)
    })
}

fn check_length(count: usize) -> Result<usize, Malformed> {
    if count > LIST_LIMIT { Err(Malformed("a list is too long")) } else { Ok(count) }
}

const STALE: u8 = 1;
const WITH_SESSION: u8 = 2;

/// Appends a request.
pub fn encode_request(buffer: &mut Vec<u8>, request: &Request) {
    match request {
        // Each node answers these itself, so they are never sent to another one. They have no
        // encoding of their own, and would be decoded as a ping.
        Request::Ping
        | Request::Login { .. }
        | Request::Security
        | Request::Problems
        | Request::ReadReplicas
        | Request::Found { .. }
        | Request::Backup(_) => buffer.put_u8(0),
        Request::Run { batch, consistency, session } => {
            let stale = if *consistency == Consistency::Stale { STALE } else { 0 };
            let with_session = if session.is_some() { WITH_SESSION } else { 0 };
            buffer.put_slice(&[1, stale | with_session]);
            if let Some(stamp) = session {
                encode_stamp(buffer, *stamp);
            }
            encode_batch(buffer, batch);
        }
        Request::OpenSession => buffer.put_u8(2),
        Request::Status => buffer.put_u8(3),
        Request::Join { name, peer_address } => {
            buffer.put_u8(4);
            put_bytes(buffer, name.as_bytes());
            put_bytes(buffer, peer_address.as_bytes());
        }
        Request::Leave { name } => {
            buffer.put_u8(5);
            put_bytes(buffer, name.as_bytes());
        }
        Request::Members => buffer.put_u8(6),
        Request::Transfer { to: None } => buffer.put_u8(7),
        Request::Transfer { to: Some(name) } => {
            buffer.put_u8(8);
            put_bytes(buffer, name.as_bytes());
        }
        Request::AwaitDurable { others, own, within } => {
            buffer.put_u8(9);
            buffer.put_u32_le(*others);
            buffer.put_u8((*own).into());
            buffer.put_u64_le(u64::try_from(within.as_micros()).unwrap_or(u64::MAX));
        }
        Request::Version => buffer.put_u8(11),
        Request::Upgrade { check } => buffer.put_slice(&[12, (*check).into()]),
        Request::Secure(change) => {
            buffer.put_u8(13);
            change.encode(buffer);
        }
        Request::Replace { old, peer_address } => {
            buffer.put_u8(14);
            put_bytes(buffer, old.as_bytes());
            put_bytes(buffer, peer_address.as_bytes());
        }
        Request::Rebuild { name, reason } => (15_u8, name.clone(), *reason).encode(buffer),
        Request::Promote { name } => (18_u8, name.clone()).encode(buffer),
        Request::Configure(change) => (16_u8, *change).encode(buffer),
        Request::Shards(order) => {
            buffer.put_u8(17);
            order.encode(buffer);
        }
        Request::Usage(key) => {
            buffer.put_u8(10);
            key.encode(buffer);
        }
    }
}

/// Reads what [`encode_request`] wrote.
pub fn decode_request(reader: &mut Reader) -> Result<Request, Malformed> {
    Ok(match reader.u8()? {
        0 => Request::Ping,
        1 => decode_run(reader)?,
        2 => Request::OpenSession,
        3 => Request::Status,
        4 => Request::Join { name: reader.string()?, peer_address: reader.string()? },
        5 => Request::Leave { name: reader.string()? },
        6 => Request::Members,
        7 => Request::Transfer { to: None },
        8 => Request::Transfer { to: Some(reader.string()?) },
        9 => Request::AwaitDurable {
            others: reader.u32()?,
            own: reader.bool()?,
            within: Duration::from_micros(reader.u64()?),
        },
        10 => Request::Usage(Key::decode(reader)?),
        11 => Request::Version,
        12 => Request::Upgrade { check: reader.bool()? },
        13 => Request::Secure(Wire::decode(reader)?),
        14 => Request::Replace { old: reader.string()?, peer_address: reader.string()? },
        15 => Request::Rebuild { name: reader.string()?, reason: Wire::decode(reader)? },
        16 => Request::Configure(Wire::decode(reader)?),
        17 => Request::Shards(Box::new(Wire::decode(reader)?)),
        18 => Request::Promote { name: reader.string()? },
        _ => return Err(Malformed("unknown request")),
    })
}

wire_enum! { RebuildReason, "unknown reason for a rebuild";
    0 (RebuildReason::Unwanted(node)) node;
    1 (RebuildReason::Unusable);
    2 (RebuildReason::Damaged);
}

fn decode_run(reader: &mut Reader) -> Result<Request, Malformed> {
    let options = reader.u8()?;
    if options & !(STALE | WITH_SESSION) != 0 {
        return Err(Malformed("unknown option of a request"));
    }

    let consistency =
        if options & STALE != 0 { Consistency::Stale } else { Consistency::Linearizable };
    let session = if options & WITH_SESSION != 0 { Some(decode_stamp(reader)?) } else { None };
    Ok(Request::Run { batch: decode_batch(reader)?, consistency, session })
}

/// Appends a session's id and a sequence number.
pub fn encode_stamp(buffer: &mut Vec<u8>, stamp: SessionStamp) {
    stamp.encode(buffer);
}

/// Reads what [`encode_stamp`] wrote.
pub fn decode_stamp(reader: &mut Reader) -> Result<SessionStamp, Malformed> {
    SessionStamp::decode(reader)
}

/// Appends a batch.
pub fn encode_batch(buffer: &mut Vec<u8>, batch: &Batch) {
    batch.guards.encode(buffer);
    batch.commands.encode(buffer);
}

/// Reads what [`encode_batch`] wrote.
pub fn decode_batch(reader: &mut Reader) -> Result<Batch, Malformed> {
    // Nearly every batch has no guard and one command.
    if reader.skip_prefix(&[0, 0, 0, 0, 1, 0, 0, 0]) {
        let command = Command::decode(reader)?;
        check_length(command.parts())?;
        return check_nesting(Batch::of(command));
    }

    let guards = Wire::decode(reader)?;
    check_nesting(Batch { guards, commands: decode_nested_lists(reader, Command::parts)? })
}

#[inline]
fn check_nesting(batch: Batch) -> Result<Batch, Malformed> {
    if batch.commands.iter().any(Command::nests_many) {
        return Err(Malformed("a condition contains a list of keys"));
    }
    Ok(batch)
}

wire_structs! {
    SessionStamp { session, sequence }
    Key { db = decode_db, name }
    Guard { key, version }
    Test { key, condition }
}

fn decode_db(reader: &mut Reader) -> Result<u8, Malformed> {
    match reader.u8()? {
        db if db < DATABASES => Ok(db),
        _ => Err(Malformed("there is no such database")),
    }
}

const WHEN: u8 = 18;
const CHAIN: u8 = 20;
const OPERATION: u8 = 21;
pub(crate) const CALL: u8 = 23;

wire_enum! { Command, "unknown command";
    0 (Command::Get(key)) key;
    1 (Command::Exists(key)) key;
    2 (Command::Ttl(key)) key;
    3 (Command::Count { db }) db = decode_db;
    4 (Command::Set { key, value, expiry, condition }) key, value, expiry, condition;
    5 (Command::Delete(key)) key;
    6 (Command::Expire { key, expiry }) key, expiry;
    7 (Command::Increment { key, by }) key, by;
    8 (Command::Clear { db: Some(db) }) db = decode_db;
    9 (Command::Clear { db: None });
    10 (Command::Deadline(key)) key;
    11 (Command::Scan { db, cursor, count, pattern }) db = decode_db, cursor, count, pattern;
    12 (Command::Append { key, value }) key, value;
    13 (Command::SetRange { key, offset, value }) key, offset, value;
    14 (Command::IncrementFloat { key, by }) key, by;
    15 (Command::ExpireOnly { key, expiry, only }) key, expiry, only;
    16 (Command::Rename { from, to, replace }) from, to, replace;
    17 (Command::Copy { from, to, replace }) from, to, replace;
    WHEN (Command::When { tests, then }) tests, then = decode_steps;
    19 (Command::CountExpiring { db }) db = decode_db;
    CHAIN (Command::Chain { tests, then }) tests, then = decode_steps;
    OPERATION (Command::Operation(operation)) operation;
    22 (Command::Many(many)) many;
    CALL (Command::Call(call)) call;
    24 (Command::ScanKind { db, cursor, count, pattern, kind })
        db = decode_db, cursor, count, pattern, kind;
    25 (Command::Peek { key, from, to }) key, from, to;
    26 (Command::RandomKey { db, seed }) db = decode_db, seed;
}

impl Wire for Operation {
    fn encode(&self, buffer: &mut Vec<u8>) {
        let key_count = 1u32;
        (operation::ID, key_count).encode(buffer);
        self.key.encode(buffer);
        self.encoded_options().encode(buffer);
    }

    /// An operation that this version doesn't know makes its whole entry unreadable. The node then
    /// stops. If it skipped the operation, its state would differ from that of the other nodes.
    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Self::from_parts(Wire::decode(reader)?, Wire::decode(reader)?, reader.bytes()?)
    }
}

/// Reads the commands of a `When` or a `Chain`. None of them can be a `When` or a `Chain` itself,
/// so damaged input can't cause a deep recursion. None can be an operation or a call either.
fn decode_steps(reader: &mut Reader) -> Result<Vec<Command>, Malformed> {
    decode_list(reader, |reader| match reader.u8()? {
        WHEN | CHAIN | OPERATION | CALL => Err(Malformed("unknown command")),
        number => Command::decode_fields(number, reader),
    })
}

wire_enum! { Only, "unknown condition on an expiry time";
    0 (Only::IfNone);
    1 (Only::IfAny);
    2 (Only::IfLater);
    3 (Only::IfEarlier);
    4 (Only::IfAnyAndEarlier);
}

wire_enum! { Expiry, "unknown kind of expiry";
    0 (Expiry::Never);
    1 (Expiry::Keep);
    2 (Expiry::AfterMs(ms)) ms;
    3 (Expiry::AtMs(ms)) ms;
    4 (Expiry::LaterMs(ms)) ms;
}

wire_enum! { Condition, "unknown kind of condition";
    0 (Condition::Always);
    1 (Condition::IfAbsent);
    2 (Condition::IfPresent);
    3 (Condition::IfValue(value)) value;
    4 (Condition::IfVersion(version)) version;
    5 (Condition::UnlessValue(value)) value;
    6 (Condition::IfDigest(digest)) digest;
    7 (Condition::UnlessDigest(digest)) digest;
}
