//! Replies, which nodes encode and clients decode.
//!
//! A reply doesn't say which request it answers. So the node remembers a
//! [`ReplyFormat`](super::ReplyFormat) for each request, and the client an [`Awaited`].

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{info, status};
use crate::protocol::{Decoded, Limits, ProtocolError};
use crate::request::value::Token;
use crate::request::{
    Answer, BackupStep, Command, ErrorKind, Failure, Item, Reply, Request, TOO_LARGE_TO_SEND, Ttl,
    Upgrade, Value,
};
use crate::util::encoding::{Malformed, Reader, Wire, put_bytes};
use crate::util::format::Format;

/// The reply to TTL for a key without an expiry time.
const NO_EXPIRY: i64 = -1;

/// Size of the status and the length with which a reply begins. Only the classic replies to SET and
/// JOIN have no length.
const HEAD_BYTES: usize = 1 + 4;

/// The message for [`Failure::WrongType`]. It has no status of its own, because clients of version
/// 0.2 would take that for an unknown outcome.
const WRONG_TYPE: &str = "WRONGTYPE the key holds a value that is not a string";

/// Answers a request with an error at once.
pub(super) fn refusal(status: u8, message: &str) -> Decoded {
    let mut output = BytesMut::new();
    put_message(&mut output, status, message);
    Decoded::EncodedReply(output.freeze())
}

pub(super) fn encode_classic_status(reply: &Reply, output: &mut BytesMut) {
    let done = match reply {
        Reply::Done => true,
        Reply::Answers(answers) => matches!(answers[..], [Answer::Stored { .. }]),
        _ => false,
    };
    output.put_u8(if done { status::OK } else { status::ERROR });
}

pub(super) fn encode_classic_value(reply: &Reply, output: &mut BytesMut) {
    let answers = if let Reply::Answers(answers) = reply { &answers[..] } else { &[] };
    let (status, value) = match answers {
        [Answer::Item(Some(item))] => (status::OK, &item.value[..]),
        [Answer::Item(None)] => (status::NOT_FOUND, &[][..]),
        _ => (status::ERROR, &[][..]),
    };
    output.put_u8(status);
    put_bytes(output, value);
}

/// Encodes the reply to a request with one command, or with none.
pub(super) fn encode_one(reply: &Reply, limits: &Limits, output: &mut BytesMut) {
    match reply {
        Reply::Answers(answers) => match &answers[..] {
            [Answer::Value(value)] if value.size_bytes() > limits.reply_bytes => {
                put_error(output, ErrorKind::Unknown, TOO_LARGE_TO_SEND);
            }
            [answer] => put_answer(output, answer, status::ERROR),
            // This would be a bug in the node, but the client still needs a reply.
            _ => put_error(output, ErrorKind::Unknown, "the node gave no valid reply"),
        },
        Reply::Pong | Reply::Done => put_reply(output, status::OK, |_| ()),
        Reply::GuardFailed => put_message(output, status::GUARD_FAILED, "a guard does not hold"),
        Reply::SessionOpened { session } => put_number(output, status::OK, *session),
        Reply::Members(members) => {
            put_reply(output, status::OK, |output| info::put_members(output, members));
        }
        Reply::Status(state) => {
            put_reply(output, status::OK, |output| info::put_status(output, state))
        }
        Reply::Version(version) => {
            put_reply(output, status::OK, |output| info::put_version(output, version))
        }
        Reply::Upgrade(Upgrade { from, to }) => {
            put_reply(output, status::OK, |output| output.put_slice(&[from.0, to.0]));
        }
        Reply::Security(security) => put_encoded(output, &security.encoded()),
        Reply::Problems(problems) => put_encoded(output, &problems.encoded()),
        Reply::Backup(chunk) => put_encoded(output, &chunk.encoded()),
        Reply::Error(kind, message) => put_error(output, *kind, message),
    }
}

/// Encodes the reply to MGET, MSET or BATCH.
pub(super) fn encode_list(reply: &Reply, limits: &Limits, output: &mut BytesMut) {
    let Reply::Answers(answers) = reply else { return encode_one(reply, limits, output) };

    // Some clients would show an error inside the reply to MGET as a missing key.
    if answers.iter().any(|answer| matches!(answer, Answer::Collection(_)))
        && answers.iter().all(|answer| matches!(answer, Answer::Collection(_) | Answer::Item(_)))
    {
        return put_message(output, status::ERROR, WRONG_TYPE);
    }

    let size: usize = answers.iter().map(answer_bytes).sum();
    if size + HEAD_BYTES + 4 > limits.reply_bytes {
        // The outcome is called unknown, because a batch that writes has been applied.
        return put_error(output, ErrorKind::Unknown, TOO_LARGE_TO_SEND);
    }

    put_reply(output, status::OK, |output| {
        output.put_u32_le(answers.len() as u32);
        for answer in answers {
            // The protocol has no `ERROR` inside a list.
            put_answer(output, answer, status::NOT_AN_INTEGER);
        }
    });
}

/// The largest size that the encoded answer can have.
fn answer_bytes(answer: &Answer) -> usize {
    let payload = match answer {
        Answer::Item(Some(item)) => 8 + item.value.len(),
        Answer::Failed(_) | Answer::Collection(_) => 64,
        Answer::Value(value) => value.size_bytes(),
        _ => 8,
    };
    HEAD_BYTES + payload
}

/// Encodes the answer to one command. The status of a WRONGTYPE error is a parameter, because it is
/// `NOT_AN_INTEGER` inside a list.
fn put_answer(output: &mut BytesMut, answer: &Answer, wrong_type_status: u8) {
    match answer {
        Answer::Done => put_reply(output, status::OK, |_| ()),
        Answer::Stored { version } => put_number(output, status::OK, *version),
        Answer::NotStored { version } => put_number(output, status::CONDITION_FAILED, *version),
        Answer::Item(Some(item)) => put_reply(output, status::OK, |output| {
            output.put_u64_le(item.version);
            output.put_slice(&item.value);
        }),
        Answer::Item(None) | Answer::Ttl(Ttl::Absent) => {
            put_reply(output, status::NOT_FOUND, |_| ());
        }
        Answer::Integer(number) => put_number(output, status::OK, *number as u64),
        Answer::Ttl(Ttl::Never) => put_number(output, status::OK, NO_EXPIRY as u64),
        Answer::Ttl(Ttl::Ms(ms)) => put_number(output, status::OK, (*ms).min(i64::MAX as u64)),
        Answer::Value(value) => put_reply(output, status::OK, |output| {
            value.each_token(&mut |token| match token {
                Token::NullList => Token::Null.encode(output),
                _ => token.encode(output),
            });
        }),
        Answer::Names { .. } | Answer::Nested(_) => {
            put_message(output, status::ERROR, "this protocol does not support it");
        }
        Answer::Collection(_) | Answer::Failed(Failure::WrongType) => {
            put_message(output, wrong_type_status, WRONG_TYPE)
        }
        Answer::Failed(failure) => {
            put_message(output, status_of_failure(*failure), &failure.to_string());
        }
    }
}

/// Appends a status, the length of the payload, and the payload.
fn put_reply(output: &mut BytesMut, status: u8, payload: impl FnOnce(&mut BytesMut)) {
    output.put_u8(status);
    let length_at = output.len();
    output.put_u32_le(0);
    payload(output);

    let length = (output.len() - length_at - 4) as u32;
    output[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
}

/// Appends a successful reply whose payload is encoded already.
fn put_encoded(output: &mut BytesMut, payload: &[u8]) {
    put_reply(output, status::OK, |output| output.put_slice(payload));
}

fn put_number(output: &mut BytesMut, status: u8, number: u64) {
    put_reply(output, status, |output| output.put_u64_le(number));
}

fn put_message(output: &mut BytesMut, status: u8, message: &str) {
    put_reply(output, status, |output| output.put_slice(message.as_bytes()));
}

fn put_error(output: &mut BytesMut, kind: ErrorKind, message: &str) {
    put_message(output, status_of_error(kind), message);
}

/// The status codes of errors.
const ERRORS: [(ErrorKind, u8); 12] = [
    (ErrorKind::Invalid, status::ERROR),
    (ErrorKind::NoLeader, status::NO_LEADER),
    (ErrorKind::Unknown, status::UNKNOWN),
    (ErrorKind::OutOfMemory, status::OUT_OF_MEMORY),
    (ErrorKind::DiskFull, status::DISK_FULL),
    (ErrorKind::Busy, status::BUSY),
    (ErrorKind::SessionExpired, status::SESSION_EXPIRED),
    (ErrorKind::Refused, status::REFUSED),
    (ErrorKind::NotServing, status::NOT_SERVING),
    (ErrorKind::NoAuth, status::NO_AUTH),
    (ErrorKind::WrongPassword, status::WRONG_PASSWORD),
    (ErrorKind::NoPermission, status::NO_PERMISSION),
];

fn status_of_error(kind: ErrorKind) -> u8 {
    ERRORS.iter().find(|(known, _)| *known == kind).map_or(status::UNKNOWN, |&(_, code)| code)
}

/// The error that a status means. A status of a later version says nothing about the outcome.
fn error_of_status(status: u8) -> ErrorKind {
    ERRORS.iter().find(|(_, code)| *code == status).map_or(ErrorKind::Unknown, |&(kind, _)| kind)
}

/// The status codes of failures of single commands. The others belong to commands that this
/// protocol doesn't support, and are encoded as [`status::ERROR`].
const FAILURES: [(Failure, u8); 3] = [
    (Failure::NotAnInteger, status::NOT_AN_INTEGER),
    (Failure::Overflow, status::OVERFLOW),
    (Failure::InvalidExpiry, status::INVALID_EXPIRY),
];

fn status_of_failure(failure: Failure) -> u8 {
    FAILURES.iter().find(|(known, _)| *known == failure).map_or(status::ERROR, |&(_, code)| code)
}

fn failure_of_status(status: u8) -> Option<Failure> {
    FAILURES.iter().find(|(_, code)| *code == status).map(|&(failure, _)| failure)
}

/// What a client needs to know about a request to decode its reply.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Awaited {
    /// The classic SET.
    ClassicSet,
    /// The classic GET.
    ClassicGet,
    /// The classic JOIN.
    ClassicJoin,
    /// PING.
    Pong,
    /// A request whose reply has no fields, such as AUTH or JOIN.
    Done,
    /// SESSION.
    Session,
    /// MEMBERS.
    Members,
    /// STATUS.
    Status,
    /// The version of a node.
    Version,
    /// The result of an upgrade.
    Upgrade,
    /// SECURITY.
    Security,
    /// PROBLEMS.
    Problems,
    /// A chunk of a backup.
    Backup,
    /// A single command.
    One(Form),
    /// MGET, MSET or BATCH, with one form for each command.
    List(Vec<Form>),
}

/// What the answer to a successful command contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Form {
    /// A version and a value.
    Item,
    /// A version.
    Version,
    /// A number.
    Integer,
    /// Milliseconds left.
    Ttl,
    /// Nothing.
    Nothing,
    /// The reply of a call or an operation.
    Value,
}

impl Form {
    fn of(command: &Command) -> Self {
        match command {
            Command::Get(_) => Self::Item,
            Command::Set { .. } => Self::Version,
            Command::Ttl(_) => Self::Ttl,
            Command::Clear { .. } => Self::Nothing,
            Command::Operation(_) | Command::Call(_) => Self::Value,
            // Commands that this protocol doesn't support are never sent.
            _ => Self::Integer,
        }
    }
}

impl Awaited {
    /// What to expect after the extended form of `request`.
    pub(super) fn of(request: &Request) -> Self {
        match request {
            Request::Ping => Self::Pong,
            Request::Run { batch, .. } => match &batch.commands[..] {
                [Command::Call(_)] => Self::List(vec![Form::Value]),
                [command] if batch.guards.is_empty() => Self::One(Form::of(command)),
                commands => Self::List(commands.iter().map(Form::of).collect()),
            },
            Request::OpenSession => Self::Session,
            Request::Join { .. } | Request::Leave { .. } | Request::Transfer { .. } => Self::Done,
            Request::Promote { .. } => Self::Done,
            Request::Members | Request::ReadReplicas => Self::Members,
            Request::Status => Self::Status,
            Request::Version => Self::Version,
            Request::Upgrade { .. } => Self::Upgrade,
            Request::Login { .. } | Request::Replace { .. } | Request::Found { .. } => Self::Done,
            Request::Backup(BackupStep::Read(_)) => Self::Backup,
            Request::Backup(_)
            | Request::Rebuild { .. }
            | Request::Configure(_)
            | Request::Shards(_) => Self::Done,
            Request::Problems => Self::Problems,
            Request::Security => Self::Security,
            Request::Secure(_) => Self::One(Form::Integer),
            Request::AwaitDurable { .. } | Request::Usage(_) => Self::List(vec![Form::Integer; 2]),
        }
    }
}

/// Takes one reply off the front of `input`, or returns `None` while it is incomplete. After an
/// error the connection can't be used any more.
pub fn decode_reply(
    awaited: &Awaited,
    limits: &Limits,
    input: &mut BytesMut,
) -> Result<Option<Reply>, ProtocolError> {
    let Some(&status) = input.first() else { return Ok(None) };
    if matches!(awaited, Awaited::ClassicSet | Awaited::ClassicJoin) {
        input.advance(1);
        return Ok(Some(classic_reply(awaited, status, Bytes::new())?));
    }

    let Some(length) = input[1..].first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    Limits::check("reply", length, limits.reply_bytes)?;
    if input.len() - HEAD_BYTES < length {
        return Ok(None);
    }

    input.advance(HEAD_BYTES);
    let payload = input.split_to(length).freeze();
    Ok(Some(match awaited {
        Awaited::ClassicGet => classic_reply(awaited, status, payload)?,
        _ => reply(awaited, status, payload)?,
    }))
}

fn classic_reply(awaited: &Awaited, status: u8, value: Bytes) -> Result<Reply, Malformed> {
    let one = |answer| Ok(Reply::Answers(vec![answer]));
    match (awaited, status) {
        (Awaited::ClassicJoin, status::OK) => Ok(Reply::Done),
        // The classic reply to SET has no version.
        (Awaited::ClassicSet, status::OK) => one(Answer::Stored { version: 0 }),
        (Awaited::ClassicGet, status::OK) => one(Answer::Item(Some(Item { value, version: 0 }))),
        (Awaited::ClassicGet, status::NOT_FOUND) => one(Answer::Item(None)),
        (_, status::ERROR) => {
            Ok(Reply::Error(ErrorKind::Unknown, "the classic reply gives no reason".to_owned()))
        }
        _ => Err(Malformed("unknown status")),
    }
}

/// Decodes a reply on a client. The layout of its payload depends on what the request awaits.
fn reply(awaited: &Awaited, status: u8, payload: Bytes) -> Result<Reply, Malformed> {
    if let Awaited::One(form) = awaited
        && let Some(answer) = answer(*form, status, payload.clone())?
    {
        return Ok(Reply::Answers(vec![answer]));
    }

    // The arms that return early accept further bytes, such as the fields of a later version.
    let mut reader = Reader::new(payload.clone());
    let reply = match (status, awaited) {
        (0, _) => return Err(Malformed("status 0")),
        (status::OK, Awaited::Pong) => Reply::Pong,
        (status::OK, Awaited::Done) => Reply::Done,
        (status::OK, Awaited::Session) => Reply::SessionOpened { session: reader.u64()? },
        (status::OK, Awaited::Members) => return Ok(Reply::Members(info::members(payload)?)),
        (status::OK, Awaited::Status) => {
            return Ok(Reply::Status(Box::new(info::status(payload)?)));
        }
        (status::OK, Awaited::Version) => {
            return Ok(Reply::Version(info::version(payload)?.into()));
        }
        (status::OK, Awaited::Security) => {
            return Ok(Reply::Security(Box::new(Wire::decode(&mut reader)?)));
        }
        (status::OK, Awaited::Problems) => return Ok(Reply::Problems(Wire::decode(&mut reader)?)),
        (status::OK, Awaited::Backup) => Reply::Backup(Box::new(Wire::decode(&mut reader)?)),
        (status::OK, Awaited::Upgrade) => {
            Reply::Upgrade(Upgrade { from: Format(reader.u8()?), to: Format(reader.u8()?) })
        }
        (status::OK, Awaited::List(forms)) => Reply::Answers(list(forms, &mut reader)?),
        (status::OK, _) => return Err(Malformed("a reply to another request")),
        (status::GUARD_FAILED, _) => return Ok(Reply::GuardFailed),
        (status, _) => {
            let message = String::from_utf8_lossy(&payload).into_owned();
            return Ok(Reply::Error(error_of_status(status), message));
        }
    };

    reader.finish()?;
    Ok(reply)
}

fn list(forms: &[Form], reader: &mut Reader) -> Result<Vec<Answer>, Malformed> {
    if reader.count(HEAD_BYTES)? != forms.len() {
        return Err(Malformed("another number of replies than commands"));
    }

    let next = |form: &Form| {
        let status = reader.u8()?;
        answer(*form, status, reader.bytes()?)?.ok_or(Malformed("unknown status in a list"))
    };
    forms.iter().map(next).collect()
}

/// Decodes the answer to one command, which may be a failure of that command. Returns `None` for any
/// other status, such as an error of the whole request.
fn answer(form: Form, status: u8, payload: Bytes) -> Result<Option<Answer>, Malformed> {
    // WRONGTYPE has no status of its own: see `put_answer`.
    if matches!(status, status::ERROR | status::NOT_AN_INTEGER) && payload.starts_with(b"WRONGTYPE")
    {
        return Ok(Some(Answer::Failed(Failure::WrongType)));
    }
    if let Some(failure) = failure_of_status(status) {
        return Ok(Some(Answer::Failed(failure)));
    }

    let mut reader = Reader::new(payload);
    let answer = match (status, form) {
        (status::OK, Form::Nothing) => Answer::Done,
        (status::OK, Form::Value) => {
            Answer::Value(Value::Packed(reader.take(reader.remaining())?).unpacked()?)
        }
        (status::OK, Form::Version) => Answer::Stored { version: reader.u64()? },
        (status::OK, Form::Integer) => Answer::Integer(reader.i64()?),
        (status::OK, Form::Ttl) => Answer::Ttl(match reader.i64()? {
            NO_EXPIRY => Ttl::Never,
            ms => Ttl::Ms(u64::try_from(ms).map_err(|_| Malformed("a negative TTL"))?),
        }),
        (status::OK, Form::Item) => {
            let version = reader.u64()?;
            let value = reader.take(reader.remaining())?;
            Answer::Item(Some(Item { value, version }))
        }
        (status::NOT_FOUND, Form::Item) => Answer::Item(None),
        (status::NOT_FOUND, Form::Ttl) => Answer::Ttl(Ttl::Absent),
        (status::CONDITION_FAILED, Form::Version) => Answer::NotStored { version: reader.u64()? },
        _ => return Ok(None),
    };

    reader.finish()?;
    Ok(Some(answer))
}
