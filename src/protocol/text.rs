//! The codec of the text protocol.
//!
//! Lines that need no node, such as HELP and wrong ones, are answered by the codec itself.
//!
//! The rest of this text is the reference for users, `src/docs/reference/text-protocol.md`.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/reference/text-protocol.md"))]

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::node_context::NodeContext;
use super::plain_lines::{Meaning, PlainLines};
use super::{Codec, Decoded, Limits, ProtocolError, is_cross_protocol};
use crate::request::{
    Answer, Command, ErrorKind, Expiry, Failure, Key, Password, Reply, Request, Ttl,
};
use crate::types::Args;
use crate::util::encoding::Malformed;

/// The longest line, without its `\n`.
pub(super) const MAX_LINE_BYTES: usize = 64 << 10;

const TOO_FEW_WORDS: &str = "message must atleast have command, key or nodeID and remoteAddr";
const INCOMPLETE_SET: &str = "SET message must have key and value";
const INCOMPLETE_JOIN: &str = "JOIN message must have nodeID and remoteAddr";
const UNKNOWN_COMMAND: &str = "Invalid command in message";

const NO_OPTIONS: &str = "ERR SET has no options in the text protocol, not applied: begin the connection \
    with SELECT 0 if these are options, or put the value in quotes\n";
const HAS_LINE_FEED: &str = "ERR the value has a line feed: read it with another protocol";

const HELP: &str = "\
SET key value       store a value: the rest of the line, or a text in quotes
GET key             show the value, or an empty line if there is none
DEL key             delete the key
TTL key             show the seconds left; -1: no expiry, -2: no such key
EXPIRE key seconds  delete the key after this time
JOIN name address   add a node, by its address for other nodes
LEAVE name          remove a node
AUTH user password  log in; without a user, as default
PING HELP QUIT
";

/// How a successful reply is written. This depends on the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyFormat {
    /// `+PONG`, for PING.
    Pong,
    /// `Success`, for any success.
    Success,
    /// `Success` if the key existed, else an error.
    IfPresent,
    /// The value of the key.
    Value,
    /// The time left, in seconds.
    Seconds,
}

/// The node's side of a text connection.
#[derive(Debug, Default)]
pub struct TextCodec {
    limits: Limits,
    /// The formats of the replies that are not encoded yet, the oldest first.
    reply_formats: VecDeque<ReplyFormat>,
    /// Number of input bytes that are known to contain no `\n`.
    scanned_bytes: usize,
    /// Whether the client has sent QUIT, which ends the connection.
    has_quit: bool,
    /// Whether quotes and options are a part of a value, as with `--plain-lines text`.
    is_literal: bool,
}

impl TextCodec {
    /// Creates a codec with these limits.
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Lets the codec follow the setting `--plain-lines`.
    pub(crate) fn with(self, setting: PlainLines) -> Self {
        Self { is_literal: setting == PlainLines::Text, ..self }
    }

    /// Takes a line off the front of `input`, and returns it without its end.
    fn take_line(&mut self, input: &mut BytesMut) -> Result<Option<Bytes>, ProtocolError> {
        let window = &input[..input.len().min(MAX_LINE_BYTES + 1)];
        let found = window[self.scanned_bytes..].iter().position(|&byte| byte == b'\n');
        let Some(offset) = found else {
            Limits::check("line", window.len(), MAX_LINE_BYTES)?;
            self.scanned_bytes = window.len();
            return Ok(None);
        };
        let end = self.scanned_bytes + offset;
        self.scanned_bytes = 0;

        let mut line = input.split_to(end).freeze();
        input.advance(1);
        if line.ends_with(b"\r") {
            line.truncate(line.len() - 1);
        }
        Ok(Some(line))
    }
}

impl Codec for TextCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        _: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        let Some(line) = self.take_line(input)? else { return Ok(None) };
        if is_cross_protocol(&line) {
            return Err(Malformed("a browser sent this line").into());
        }

        let meaning = if self.is_literal { Meaning::None } else { Meaning::of(&line) };
        let source = match meaning {
            Meaning::Words(words) => Source::Split { words, taken: 0 },
            Meaning::SetWithOptions => return Ok(Some(Decoded::EncodedReply(NO_OPTIONS.into()))),
            Meaning::None => Source::Line(line),
        };
        let mut words = Words { source, limits: &self.limits };

        // `Words::request` replies to the same lines with `Success`.
        let name = words.next().to_ascii_uppercase();
        self.has_quit = name == b"QUIT" && words.is_at_end();

        let parsed = words.request(&name);
        Ok(Some(match parsed {
            Ok((request, format)) => {
                self.reply_formats.push_back(format);
                Decoded::Request(request)
            }
            Err(text) => Decoded::EncodedReply(format!("{text}\n").into()),
        }))
    }

    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request> {
        let format =
            self.reply_formats.pop_front().expect("each reply belongs to a decoded request");

        // The client may be one of Redis, so this error has the form of RESP, as `+PONG` has.
        if matches!(reply, Reply::Pong)
            && let Some(error) = node.availability().error()
        {
            put_line(output, format!("-{error}\r"));
        } else {
            format.write(reply, output);
        }
        None
    }

    fn ends_connection(&self) -> bool {
        self.has_quit
    }

    fn farewell(&mut self, error: &ProtocolError, output: &mut BytesMut) {
        if matches!(error, ProtocolError::OverLimit { .. }) {
            output.put_slice(b"ERR line too long\n");
        }
    }
}

/// The reply to a line with invalid words.
fn error(why: impl std::fmt::Display) -> String {
    format!("ERR {why}")
}

/// The origin of a line's words.
enum Source {
    /// Redis would accept the line, and would find these words.
    Split { words: Args, taken: usize },
    /// This is the rest of a line whose words are separated by white space.
    Line(Bytes),
}

/// Makes a request of the words of a line.
struct Words<'a> {
    source: Source,
    limits: &'a Limits,
}

impl Words<'_> {
    fn is_at_end(&self) -> bool {
        match &self.source {
            Source::Split { words, taken } => *taken >= words.len(),
            Source::Line(rest) => rest.trim_ascii_start().is_empty(),
        }
    }

    /// The next word, empty at the end of the line.
    fn next(&mut self) -> Bytes {
        if self.is_at_end() {
            return Bytes::new();
        }
        match &mut self.source {
            Source::Split { words, taken } => {
                *taken += 1;
                words.bytes(*taken - 1)
            }
            Source::Line(rest) => {
                rest.advance(rest.len() - rest.trim_ascii_start().len());
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                rest.split_to(end)
            }
        }
    }

    /// The last word, which is the rest of the line unless Redis has split that.
    fn last(&mut self) -> Bytes {
        let Source::Line(rest) = &mut self.source else { return self.next() };
        let rest = std::mem::take(rest);
        rest.slice_ref(rest.trim_ascii_start())
    }

    /// Returns the request for the node, or as an error the reply to a line that needs none.
    fn request(mut self, name: &[u8]) -> Result<(Request, ReplyFormat), String> {
        if self.is_at_end() {
            return match name {
                b"PING" => Ok((Request::Ping, ReplyFormat::Pong)),
                b"HELP" => Err(HELP.trim_end().into()),
                b"QUIT" => Err("Success".into()),
                _ => Err(TOO_FEW_WORDS.into()),
            };
        }

        let (request, format) = match name {
            b"SET" => (self.set()?, ReplyFormat::Success),
            b"GET" => (Request::run(Command::Get(self.key()?)), ReplyFormat::Value),
            b"DEL" => (Request::run(Command::Delete(self.key()?)), ReplyFormat::Success),
            b"TTL" => (Request::run(Command::Ttl(self.key()?)), ReplyFormat::Seconds),
            b"EXPIRE" => (self.expire()?, ReplyFormat::IfPresent),
            b"AUTH" => (self.auth()?, ReplyFormat::Success),
            b"JOIN" => (self.join()?, ReplyFormat::Success),
            b"LEAVE" => (Request::Leave { name: self.name("name")? }, ReplyFormat::Success),
            b"PING" | b"HELP" | b"QUIT" => return Err(error("too many words")),
            _ => return Err(UNKNOWN_COMMAND.into()),
        };

        // Ignored words could be an option that the user relies on.
        if !self.is_at_end() {
            return Err(error("too many words"));
        }
        Ok((request, format))
    }

    fn key(&mut self) -> Result<Key, String> {
        let name = self.next();
        Limits::check("key", name.len(), self.limits.key_bytes).map_err(error)?;
        Ok(Key::new(name))
    }

    fn name(&mut self, what: &'static str) -> Result<String, String> {
        let name = self.next();
        Limits::check(what, name.len(), self.limits.name_bytes).map_err(error)?;
        let name = std::str::from_utf8(&name).map_err(|_| error("a name is not UTF-8"))?;
        Ok(name.to_owned())
    }

    fn set(&mut self) -> Result<Request, String> {
        let key = self.key()?;
        if self.is_at_end() {
            return Err(INCOMPLETE_SET.into());
        }
        let value = self.last();
        Limits::check("value", value.len(), self.limits.value_bytes).map_err(error)?;
        Ok(Request::run(Command::set(key, value)))
    }

    fn expire(&mut self) -> Result<Request, String> {
        let key = self.key()?;
        let word = self.next();
        let word = std::str::from_utf8(&word).unwrap_or_default();
        if word.is_empty() {
            return Err(error("EXPIRE message must have key and seconds"));
        }

        let seconds: i64 = word.parse().map_err(|_| error("seconds must be an integer"))?;
        let ms = u64::try_from(seconds.max(0)).unwrap_or(0).checked_mul(1000);
        let expiry = Expiry::AfterMs(ms.ok_or_else(|| error("invalid expire time"))?);
        Ok(Request::run(Command::Expire { key, expiry }))
    }

    fn auth(&mut self) -> Result<Request, String> {
        let has_user = match &mut self.source {
            Source::Split { words, .. } => words.len() > 2,
            Source::Line(rest) => {
                *rest = rest.slice_ref(rest.trim_ascii());
                rest.iter().any(u8::is_ascii_whitespace)
            }
        };
        let user = if has_user { self.name("user")? } else { String::new() };
        let password = self.last();
        Ok(Request::Login { user, password: Password(password) })
    }

    fn join(&mut self) -> Result<Request, String> {
        let name = self.name("name")?;
        let peer_address = self.name("address")?;
        if peer_address.is_empty() {
            return Err(INCOMPLETE_JOIN.into());
        }
        Ok(Request::Join { name, peer_address })
    }
}

impl ReplyFormat {
    fn write(self, reply: &Reply, output: &mut BytesMut) {
        let answers = match reply {
            Reply::Error(kind, why) => return put_error(output, *kind, why),
            Reply::Answers(answers) => &answers[..],
            _ => &[],
        };

        match (self, reply, answers) {
            (Self::Pong, Reply::Pong, _) => output.put_slice(b"+PONG\r\n"),
            (_, _, [Answer::Failed(failure)]) => put_line(output, format!("ERR {failure}")),
            (_, _, [Answer::Collection(_)]) => {
                put_line(output, format!("ERR {}", Failure::WrongType))
            }
            (Self::Success, Reply::Done, _)
            | (Self::Success, _, [Answer::Stored { .. } | Answer::Integer(_)])
            | (Self::IfPresent, _, [Answer::Integer(1)]) => put_line(output, "Success"),
            (Self::IfPresent, _, [Answer::Integer(_)]) => put_line(output, "ERR no such key"),
            // The rest of such a value would pass for the next reply.
            (Self::Value, _, [Answer::Item(Some(item))]) if item.value.contains(&b'\n') => {
                put_line(output, HAS_LINE_FEED)
            }
            (Self::Value, _, [Answer::Item(Some(item))]) => put_line(output, &item.value),
            (Self::Value, _, [Answer::Item(None)]) => put_line(output, ""),
            (Self::Seconds, _, [Answer::Ttl(ttl)]) => put_line(output, seconds(*ttl)),
            // No other reply belongs to this command. If one came, the client would still get an
            // answer.
            _ => put_error(output, ErrorKind::Unknown, ""),
        }
    }
}

fn put_line(output: &mut BytesMut, line: impl AsRef<[u8]>) {
    output.put_slice(line.as_ref());
    output.put_u8(b'\n');
}

fn seconds(ttl: Ttl) -> String {
    match ttl {
        Ttl::Absent => "-2".to_owned(),
        Ttl::Never => "-1".to_owned(),
        Ttl::Ms(ms) => ms.div_ceil(1000).to_string(),
    }
}

fn put_error(output: &mut BytesMut, kind: ErrorKind, why: &str) {
    let why = match kind {
        ErrorKind::NoLeader => "no leader, not applied",
        ErrorKind::Unknown => "unknown: may or may not have been applied",
        ErrorKind::OutOfMemory => "out of memory",
        ErrorKind::DiskFull => "disk full",
        ErrorKind::Busy => "busy",
        ErrorKind::Invalid
        | ErrorKind::SessionExpired
        | ErrorKind::Refused
        | ErrorKind::NotServing => why,
        ErrorKind::NoAuth | ErrorKind::WrongPassword | ErrorKind::NoPermission => {
            &kind.with_word(why)
        }
    };

    // The reason can quote input, but the reply has to be one line.
    put_line(output, format!("ERR {}", why.replace(['\r', '\n'], " ")));
}
