//! The encoding of replies.

use bytes::BufMut;

use super::{decode_list, decode_nested_lists};
use crate::request::{Answer, Collection, Encoding, ErrorKind, Failure, Item, Reply, Ttl, Upgrade};
use crate::util::encoding::{Malformed, Reader, Wire, WireEnum, put_bytes, wire_enum};
use crate::util::format::Format;

/// Appends a reply.
pub fn encode_reply(buffer: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::GuardFailed => buffer.put_u8(0),
        Reply::Answers(answers) => {
            buffer.put_u8(1);
            answers.encode(buffer);
        }
        Reply::Pong => buffer.put_u8(2),
        Reply::Done => buffer.put_u8(3),
        Reply::SessionOpened { session } => {
            buffer.put_u8(4);
            buffer.put_u64_le(*session);
        }
        Reply::Upgrade(Upgrade { from, to }) => buffer.put_slice(&[8, from.0, to.0]),
        // Every node answers these requests itself, so such a reply is never sent to another node.
        Reply::Members(_)
        | Reply::Status(_)
        | Reply::Version(_)
        | Reply::Security(_)
        | Reply::Problems(_)
        | Reply::Backup(_) => {
            let why = "every node answers that itself".to_owned();
            encode_reply(buffer, &Reply::Error(ErrorKind::Invalid, why));
        }
        Reply::Error(kind, text) => {
            buffer.put_u8(7);
            kind.encode(buffer);
            put_bytes(buffer, text.as_bytes());
        }
    }
}

/// Reads what [`encode_reply`] wrote. Values share the memory of the input.
pub fn decode_reply(reader: &mut Reader) -> Result<Reply, Malformed> {
    Ok(match reader.u8()? {
        0 => Reply::GuardFailed,
        1 => Reply::Answers(decode_answers(reader)?),
        2 => Reply::Pong,
        3 => Reply::Done,
        4 => Reply::SessionOpened { session: reader.u64()? },
        5 | 6 => return Err(Malformed("a reply that is not sent between nodes")),
        7 => Reply::Error(ErrorKind::decode(reader)?, reader.string()?),
        8 => Reply::Upgrade(Upgrade { from: Format(reader.u8()?), to: Format(reader.u8()?) }),
        _ => return Err(Malformed("unknown kind of reply")),
    })
}

const NESTED: u8 = 12;
const VALUE: u8 = 13;

wire_enum! { Answer, "unknown kind of answer";
    0 (Answer::Done);
    1 (Answer::Stored { version }) version;
    2 (Answer::NotStored { version }) version;
    3 (Answer::Item(None));
    4 (Answer::Item(Some(Item { value, version }))) version, value;
    5 (Answer::Integer(number)) number;
    6 (Answer::Ttl(Ttl::Absent));
    7 (Answer::Ttl(Ttl::Never));
    8 (Answer::Ttl(Ttl::Ms(ms))) ms = decode_ttl;
    9 (Answer::Failed(failure)) failure;
    10 (Answer::Names { cursor, names }) cursor, names;
    11 (Answer::Nested(None));
    NESTED (Answer::Nested(Some(answers))) answers = decode_nested;
    VALUE (Answer::Value(value)) value;
    14 (Answer::Collection(Collection { kind, encoding, version, memory_bytes }))
        kind, encoding, version, memory_bytes;
}

wire_enum! { Encoding, "unknown encoding";
    0 (Encoding::Listpack);
    1 (Encoding::ListpackEx);
    2 (Encoding::Intset);
    3 (Encoding::Hashtable);
    4 (Encoding::Quicklist);
    5 (Encoding::Skiplist);
    6 (Encoding::Stream);
}

/// Reads the answers of a `When` or a `Chain`. None of them can contain answers itself, so damaged
/// input can't cause a deep recursion.
fn decode_nested(reader: &mut Reader) -> Result<Vec<Answer>, Malformed> {
    decode_list(reader, |reader| match reader.u8()? {
        NESTED | VALUE => Err(Malformed("unknown kind of answer")),
        number => Answer::decode_fields(number, reader),
    })
}

fn decode_answers(reader: &mut Reader) -> Result<Vec<Answer>, Malformed> {
    decode_nested_lists(reader, |answer| match answer {
        Answer::Nested(Some(answers)) => 1 + answers.len(),
        Answer::Value(value) => value.parts(),
        _ => 1,
    })
}

fn decode_ttl(reader: &mut Reader) -> Result<u64, Malformed> {
    match reader.u64()? {
        ms if i64::try_from(ms).is_ok() => Ok(ms),
        _ => Err(Malformed("a time to live is too large")),
    }
}

wire_enum! { Failure, "unknown reason of a failure";
    0 (Failure::NotAnInteger);
    1 (Failure::Overflow);
    2 (Failure::InvalidExpiry);
    3 (Failure::NotAFloat);
    4 (Failure::TooLong);
    5 (Failure::NoSuchKey);
    6 (Failure::TooMuch);
    7 (Failure::WrongType);
}

wire_enum! { ErrorKind, "unknown kind of error";
    0 (ErrorKind::Invalid);
    1 (ErrorKind::NoLeader);
    2 (ErrorKind::Unknown);
    3 (ErrorKind::OutOfMemory);
    4 (ErrorKind::DiskFull);
    5 (ErrorKind::Busy);
    6 (ErrorKind::SessionExpired);
    7 (ErrorKind::Refused);
    8 (ErrorKind::NotServing);
    9 (ErrorKind::NoAuth);
    10 (ErrorKind::WrongPassword);
    11 (ErrorKind::NoPermission);
}
