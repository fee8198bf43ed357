//! The codec of the binary protocol, for nodes and for clients in Rust.
//!
//! [`BinaryCodec`] is the node's side. [`encode_request`] and [`decode_reply`] are the client's
//! side. A reply doesn't say which request it answers, so both sides remember what they need to
//! know about each request: the node a `ReplyFormat`, the client an [`Awaited`].
//!
//! `binary_golden.txt` pins the bytes. Clients in other languages are tested against it, too.
//!
//! Opcode `16` will never be used, because a TLS connection begins with that byte.
//!
//! # Cancelling a write
//!
//! A client that pipelines stamped writes can learn which of them have run, and then repeat them in
//! order. This is optional: a client may instead let such writes fail.
//!
//! A write with status 5 or no reply may have been refused, or may still be in flight. So if another
//! write also lacks its outcome or has to be sent again, the client first sends a *cancellation* for
//! each write that lacks its outcome. A cancellation is the batch that releases stored replies, with
//! these differences:
//!
//! - It has the stamp and the first key of the write. For PUBLISH and SPUBLISH, it has a key of
//!   database 1, because the first shard has both the channels and that database. **With a key of
//!   another shard, the write could be executed twice.**
//! - It repeats its DEL once for each command of a BATCH, and for each key of MSET, DEL or UNLINK.
//!   For a CALL with more than 10,000 keys, it has one DEL. With another count, a follower may answer
//!   with status 5 instead of the stored reply.
//!
//! | the cancellation gets | the write | what to do |
//! |---|---|---|
//! | status 13 | has had no effect, and never will | Send it with a new number, unless a later write may have run |
//! | any other result, or status 2 | was executed | Send it again unchanged, which returns its stored reply |
//! | any other status | may have been executed | Send the cancellation to another node, or report an unknown outcome. Don't send the write |
//!
//! A clear isn't cancelled. Cancellations fail if `rename-command` disables DEL.
//!
//! The rest of this text is the reference for programmers of clients,
//! `src/docs/reference/binary-protocol.md`.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/binary-protocol.md"))]

mod cashe;
mod decode;
mod encode;
pub mod info;
mod reply;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

pub use cashe::CasheCodec;
pub(crate) use encode::encode_call;
pub use encode::{encode_classic, encode_request};
pub use reply::{Awaited, Form, decode_reply};

use super::calls::CallCodec;
use super::node_context::NodeContext;
use super::{Codec, Decoded, Limits, ProtocolError};
use crate::acl::Calls;
use crate::request::{
    Command, Condition, ErrorKind, Expected, Expiry, Key, Reply, Request, operation,
};
use crate::util::encoding::Malformed;

/// The opcodes, by their names in the reference.
mod op {
    pub const CLASSIC_SET: u8 = 0x01;
    pub const CLASSIC_GET: u8 = 0x02;
    pub const CLASSIC_JOIN: u8 = 0x03;
    pub const CLASSIC_JOIN_ALIAS: u8 = 0x04;
    pub const OPERATION: u8 = 0x0f;
    pub const PING: u8 = 0x10;
    pub const GET: u8 = 0x11;
    pub const SET: u8 = 0x12;
    pub const DEL: u8 = 0x13;
    pub const EXISTS: u8 = 0x14;
    pub const EXPIRE: u8 = 0x15;
    pub const PERSIST: u8 = 0x17;
    pub const TTL: u8 = 0x18;
    pub const INCRBY: u8 = 0x19;
    pub const MGET: u8 = 0x1a;
    pub const MSET: u8 = 0x1b;
    pub const COUNT: u8 = 0x1c;
    pub const CLEAR: u8 = 0x1d;
    pub const BATCH: u8 = 0x1e;
    pub const EXTENDED: u8 = 0x1f;
    /// The second byte after `EXTENDED`.
    pub const SESSION: u8 = 0x01;
    pub const STAMPED: u8 = 0x02;
    pub const JOIN: u8 = 0x03;
    pub const LEAVE: u8 = 0x04;
    pub const MEMBERS: u8 = 0x05;
    pub const TRANSFER: u8 = 0x06;
    pub const STATUS: u8 = 0x07;
    pub const VERSION: u8 = 0x08;
    pub const UPGRADE: u8 = 0x09;
    pub const AUTH: u8 = 0x0a;
    pub const SECURITY: u8 = 0x0b;
    pub const SECURE: u8 = 0x0c;
    pub const REPLACE: u8 = 0x0d;
    /// Bootstraps a cluster without the nodes that don't answer.
    pub const FOUND: u8 = 0x0e;
    pub const BACKUP: u8 = 0x0f;
    pub const PROBLEMS: u8 = 0x10;
    pub const PROMOTE: u8 = 0x11;
    pub const REPLICAS: u8 = 0x12;
    pub const CALL: u8 = 0x20;
}

/// The status codes of replies.
mod status {
    pub const OK: u8 = 1;
    pub const ERROR: u8 = 2;
    pub const NOT_FOUND: u8 = 3;
    pub const NO_LEADER: u8 = 4;
    pub const UNKNOWN: u8 = 5;
    pub const OUT_OF_MEMORY: u8 = 6;
    pub const DISK_FULL: u8 = 7;
    pub const BUSY: u8 = 8;
    pub const CONDITION_FAILED: u8 = 9;
    pub const SESSION_EXPIRED: u8 = 10;
    pub const REFUSED: u8 = 11;
    pub const NOT_SERVING: u8 = 12;
    pub const GUARD_FAILED: u8 = 13;
    pub const NOT_AN_INTEGER: u8 = 14;
    pub const OVERFLOW: u8 = 15;
    pub const INVALID_EXPIRY: u8 = 16;
    pub const NO_AUTH: u8 = 17;
    pub const WRONG_PASSWORD: u8 = 18;
    pub const NO_PERMISSION: u8 = 19;
    pub const GREATER_EFFECT: u8 = 20;
}

/// The maximum size of the fields of SECURE. They take up to forty times as much once decoded.
const MAX_CHANGE_BYTES: usize = 16 << 10;

/// The maximum number of addresses in `FOUND`. A cluster has at most 31 members.
const MAX_LEFT_OUT: usize = 30;

/// The maximum number of arguments in the calls of a request. They are all decoded in one turn.
const MAX_ARGS: usize = 250_000;

/// The database number with which CLEAR clears all databases.
const ALL_DATABASES: u8 = 0xff;

/// Whether the fields of a request begin with a consistency.
fn has_consistency(opcode: u8) -> bool {
    matches!(
        opcode,
        op::GET | op::EXISTS | op::TTL | op::MGET | op::COUNT | op::BATCH | op::OPERATION
    )
}

/// How a reply is encoded. This depends on the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyFormat {
    /// A status byte alone, for the classic SET and JOIN.
    ClassicStatus,
    /// A status byte and a value, for the classic GET.
    ClassicValue,
    /// A frame with the answer to one command, or with a reply that isn't about commands.
    One,
    /// A frame with a list of answers.
    List,
    /// A frame with the value that the [`CallCodec`] makes of the reply.
    Call,
}

impl ReplyFormat {
    fn write(self, reply: &Reply, limits: &Limits, output: &mut BytesMut) {
        match self {
            Self::ClassicStatus => reply::encode_classic_status(reply, output),
            Self::ClassicValue => reply::encode_classic_value(reply, output),
            Self::One | Self::Call => reply::encode_one(reply, limits, output),
            Self::List => reply::encode_list(reply, limits, output),
        }
    }
}

/// The node's side of a binary connection.
#[derive(Debug, Default)]
pub struct BinaryCodec {
    limits: Limits,
    /// The formats of the replies that are not encoded yet, the oldest first.
    reply_formats: VecDeque<ReplyFormat>,
    caller: CallCodec,
    /// Whether the authorisation of a CALL is pending.
    holds_call: bool,
}

impl BinaryCodec {
    /// Creates a codec with these limits.
    pub fn new(limits: Limits) -> Self {
        Self { limits, caller: CallCodec::new(limits, 0, 0), ..Self::default() }
    }

    pub(crate) fn with_caller(self, caller: CallCodec) -> Self {
        Self { caller, ..self }
    }

    /// Decodes a CALL, or continues with the one whose authorisation was pending.
    fn decode_call(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        if !self.holds_call {
            let Some(call) = decode::decode_call(input, &self.limits)? else { return Ok(None) };
            if call.exceeds_effect() {
                let why = "the command has a greater effect than the request allows";
                return Ok(Some(reply::refusal(status::GREATER_EFFECT, why)));
            }
            if let Err(why) = self.caller.begin(&call) {
                return Ok(Some(reply::refusal(status::ERROR, &why)));
            }
        }

        let decoded = self.caller.plan(node, |reply, _| {
            let mut output = BytesMut::new();
            reply::encode_one(reply, &self.limits, &mut output);
            output.freeze()
        });

        self.holds_call = decoded.is_none();
        if let Some(Decoded::Request(_)) = decoded {
            self.reply_formats.push_back(ReplyFormat::Call);
        }
        Ok(decoded)
    }
}

impl Codec for BinaryCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        if self.holds_call || decode::is_call(input) {
            return self.decode_call(input, node);
        }

        let Some(&opcode) = input.first() else { return Ok(None) };
        let request = match opcode {
            op::CLASSIC_SET => classic_set(input, &self.limits),
            op::CLASSIC_GET => classic_get(input, &self.limits),
            op::CLASSIC_JOIN | op::CLASSIC_JOIN_ALIAS => classic_join(input, &self.limits),
            op::EXTENDED => decode::decode_extended(input, &self.limits),
            _ => decode::decode(opcode, input, &self.limits),
        };

        // The frame was intact, so the connection can continue after these errors.
        let refusal = match request {
            Err(error @ ProtocolError::NotInBatch { .. }) => Some(error.to_string()),
            Err(ProtocolError::Malformed(
                why @ (operation::UNKNOWN | operation::INVALID | decode::STAMPED_READ),
            )) => Some(why.0.to_owned()),
            _ => None,
        };
        if let Some(reason) = refusal {
            self.reply_formats.push_back(ReplyFormat::One);
            return Ok(Some(Decoded::Reply(Reply::Error(ErrorKind::Invalid, reason))));
        }

        let Some((request, format)) = request? else { return Ok(None) };
        self.reply_formats.push_back(format);
        Ok(Some(decode::check_databases(request)))
    }

    fn peek_keys<'a>(&self, input: &'a [u8]) -> Expected<'a> {
        Expected::new(decode::keys_of_gets(input))
    }

    fn measure_plain_reads(&self, input: &[u8]) -> Option<usize> {
        let gets = decode::keys_of_gets(input);
        let length = gets.map(|(_, name)| decode::GET_HEADER_BYTES + name.len()).sum();
        // A further GET is incomplete.
        input.get(length).is_none_or(|&opcode| opcode == op::GET).then_some(length)
    }

    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request> {
        let format =
            self.reply_formats.pop_front().expect("each reply belongs to a decoded request");
        if format != ReplyFormat::Call {
            format.write(reply, &self.limits, output);
            return None;
        }

        match self.caller.finish(reply, node) {
            Ok(reply) => format.write(&reply, &self.limits, output),
            Err(next) => {
                self.reply_formats.push_front(format);
                return Some(next);
            }
        }
        None
    }

    fn calls(&self) -> Calls {
        match self.reply_formats.back() {
            Some(ReplyFormat::Call) => self.caller.calls(),
            _ => Calls::Implied,
        }
    }

    fn awaits_reply(&self) -> bool {
        self.caller.awaits_reply()
    }

    fn oldest_request(&self) -> Box<[u8]> {
        self.caller.oldest_command()
    }

    fn buffered_bytes(&self) -> usize {
        self.caller.buffered_bytes()
    }

    fn ends_connection(&self) -> bool {
        self.caller.ends_connection()
    }
}

/// The request of a frame, or `None` while the frame is incomplete.
type FrameResult = Result<Option<(Request, ReplyFormat)>, ProtocolError>;

/// Finds the fields of a classic request without taking them from the input. Such a request has no
/// length of its own, so only its last field shows whether it is complete.
struct FieldScanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> FieldScanner<'a> {
    /// Starts after the opcode.
    fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 1 }
    }

    /// The next four bytes, or `None` if they haven't arrived.
    fn int(&mut self) -> Option<i32> {
        let bytes = self.bytes.get(self.at..)?.first_chunk()?;
        self.at += 4;
        Some(i32::from_le_bytes(*bytes))
    }

    /// The length of the next field, or `None` if the field is incomplete. A length over the limit
    /// is an error before the bytes of the field arrive.
    fn field(&mut self, what: &'static str, limit: usize) -> Result<Option<usize>, ProtocolError> {
        let Some(length) = self.int() else { return Ok(None) };
        let length = length as u32 as usize;
        Limits::check(what, length, limit)?;
        self.at += length;
        Ok((self.at <= self.bytes.len()).then_some(length))
    }
}

/// Takes a length and the field after it, which a [`FieldScanner`] has found complete.
fn take_field(input: &mut BytesMut, length: usize) -> Bytes {
    input.advance(4);
    input.split_to(length).freeze()
}

fn classic_set(input: &mut BytesMut, limits: &Limits) -> FrameResult {
    let mut scan = FieldScanner::new(input);
    let Some(key_length) = scan.field("key", limits.key_bytes)? else { return Ok(None) };
    let Some(value_length) = scan.field("value", limits.value_bytes)? else { return Ok(None) };
    let Some(ttl_s) = scan.int() else { return Ok(None) };

    input.advance(1);
    let key = Key::new(take_field(input, key_length));
    let value = take_field(input, value_length);
    input.advance(size_of_val(&ttl_s));

    // Without a TTL, the key has no expiry time, even if it had one before.
    let expiry = match u64::try_from(ttl_s) {
        Ok(ttl_s @ 1..) => Expiry::AfterMs(ttl_s * 1000),
        _ => Expiry::Never,
    };
    let command = Command::Set { key, value, expiry, condition: Condition::Always };
    Ok(Some((Request::run(command), ReplyFormat::ClassicStatus)))
}

fn classic_get(input: &mut BytesMut, limits: &Limits) -> FrameResult {
    let mut scan = FieldScanner::new(input);
    let Some(key_length) = scan.field("key", limits.key_bytes)? else { return Ok(None) };

    input.advance(1);
    let key = Key::new(take_field(input, key_length));
    Ok(Some((Request::run(Command::Get(key)), ReplyFormat::ClassicValue)))
}

fn classic_join(input: &mut BytesMut, limits: &Limits) -> FrameResult {
    let mut scan = FieldScanner::new(input);
    let Some(name_length) = scan.field("name", limits.name_bytes)? else { return Ok(None) };
    let Some(address_length) = scan.field("address", limits.name_bytes)? else { return Ok(None) };

    input.advance(1);
    let name = text(take_field(input, name_length))?;
    let peer_address = text(take_field(input, address_length))?;
    Ok(Some((Request::Join { name, peer_address }, ReplyFormat::ClassicStatus)))
}

fn text(bytes: Bytes) -> Result<String, Malformed> {
    String::from_utf8(bytes.into()).map_err(|_| Malformed("text is not UTF-8"))
}
