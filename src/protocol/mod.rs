//! The protocols that clients speak, each as a pure codec.
//!
//! One port serves all protocols of clients. [`recognise`] finds out which one a connection speaks
//! from its first bytes, and [`plain_lines`] tells the text protocol from Redis' inline commands.
//! The protocol then never changes, so the body of an HTTP request can't be taken for commands.
//!
//! | module | protocol | reference |
//! |---|---|---|
//! | [`binary`] | length-prefixed frames, the native protocol | `src/docs/reference/binary-protocol.md` |
//! | [`resp`] | Redis' protocol, versions 2 and 3 | `src/docs/reference/redis-protocol.md` |
//! | [`http`] | HTTP/1.0 and HTTP/1.1 | `src/docs/reference/http.md` |
//! | [`text`] | a command per line | `src/docs/reference/text-protocol.md` |
//!
//! `ui` has the page that HTTP serves at `/ui`. The protocol between nodes is in `replica/peer.rs`.
//!
//! The commands of Redis are in `commands`. The codec for RESP passes their arguments to a session
//! of that module, and through [`calls`] so do the binary protocol and HTTP.
//!
//! A [`Codec`] is the server's side of one connection. It turns bytes into [`Request`]s, and
//! [`Reply`]s into bytes. Replies come in the order of the requests. How a reply is written can
//! depend on its request, so the codec remembers a format for each request that has no reply yet.
//!
//! All input is untrusted. A codec checks each length against [`Limits`] before it allocates
//! memory, never executes a truncated request, and ends the connection with a [`ProtocolError`] if
//! it can't tell where the next request begins.
//!
//! `tests/protocols` runs one suite of requests and replies through every protocol. A new
//! protocol takes part by implementing `Client` in `tests/protocols/client.rs`.

pub mod binary;
pub mod calls;
pub mod http;
pub mod plain_lines;
pub mod resp;
#[cfg(test)]
mod tests;
pub mod text;

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::acl::{AuthContext, Calls, Login, User};
use crate::commands::SessionAction;
pub use crate::commands::context::limits::Limits;
pub use crate::commands::context::protocol::Protocol;
pub use crate::commands::context::{denial_log, node_context, node_view, slow_log};
use crate::request::shards::Slots;
use crate::request::{Expected, Reply, Request};
use crate::util::encoding::Malformed;
use node_context::{NoNode, NodeContext};

impl Limits {
    /// Returns an error if `size` is over `limit`. `what` names the field in that error.
    fn check(what: &'static str, size: usize, limit: usize) -> Result<(), ProtocolError> {
        if size <= limit { Ok(()) } else { Err(ProtocolError::OverLimit { what, size, limit }) }
    }
}

/// Why a batch can't run a Redis command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    /// No command has its name.
    #[error("is unknown")]
    Unknown,
    /// The command doesn't take its arguments, or the database doesn't exist.
    #[error("has a wrong number of arguments, or a wrong database")]
    Arguments,
    /// The command isn't one of a value type.
    #[error(
        "doesn't fit into a batch: for strings and keys, use the protocol's own requests, such as \
         SET and EXPIRE, and send other commands alone"
    )]
    Kind,
}

/// Why input is invalid, or a request can't be sent. Invalid input closes the connection, because
/// the codec can't tell where the next request begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// No request begins with this byte.
    #[error("unknown opcode 0x{0:02x}")]
    UnknownOpcode(u8),
    /// A length or count is over its limit.
    #[error("{what} of {size} is over the limit of {limit}")]
    OverLimit {
        /// The name of the field.
        what: &'static str,
        /// The declared size. A negative length is read as one of 2^31 or more.
        size: usize,
        /// The largest size that is allowed.
        limit: usize,
    },
    /// An invalid RESP request, with the error text of Redis.
    #[error("{0}")]
    Resp(&'static str),
    /// A RESP argument begins with this byte instead of `$`.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NoBulk(u8),
    /// A batch has a Redis command that it can't run. The connection stays open.
    #[error("command {position} of the batch, '{name}', {reason}")]
    NotInBatch {
        /// The position of the command, counted from 1.
        position: u32,
        /// The name of the command, or a question mark.
        name: &'static str,
        /// What is wrong with the command.
        reason: Misfit,
    },
    /// The protocol has no encoding for this request or reply.
    #[error("this protocol does not support it")]
    Unspoken,
    /// A field has an unknown value, or the fields don't fill their frame exactly.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

/// What a codec has decoded: a request to execute, or one that it has answered itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded {
    /// Must be executed. Its reply is passed to [`Codec::encode_with`].
    Request(Request),
    /// Is answered with this reply, because the request was invalid. The reply is passed to
    /// [`Codec::encode_with`] in its turn.
    Reply(Reply),
    /// Is answered with these bytes, which are sent in the order of the replies.
    EncodedReply(Bytes),
    /// Is answered with these bytes after this time. Until then, no further request is decoded.
    DelayedReply(Duration, Bytes),
    /// Gets no reply.
    NoReply,
}

impl From<SessionAction> for Decoded {
    #[inline]
    fn from(action: SessionAction) -> Self {
        match action {
            SessionAction::Request(request) => Self::Request(request),
            SessionAction::Reply(reply) => Self::EncodedReply(reply),
            SessionAction::DelayedReply(after, reply) => Self::DelayedReply(after, reply),
            SessionAction::NoReply => Self::NoReply,
        }
    }
}

/// The server's side of one connection.
pub trait Codec {
    /// Takes one request off the front of `input`, or returns `None` if it is incomplete or its
    /// [authorisation](node_context::Verdict) is pending. Keys and values share the memory of
    /// `input`. Copy a small one that you keep for long, or it keeps the whole buffer alive.
    ///
    /// After an error, the connection still answers the earlier requests. Then it sends what
    /// [`Codec::farewell`] writes, and closes.
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError>;

    /// Whether an incomplete request has a long list of keys, which the codec packs as they arrive.
    fn has_long_list(&self) -> bool {
        false
    }

    /// The size that the incomplete request will have at least, or 0 if that isn't known.
    fn announced_bytes(&self) -> usize {
        0
    }

    /// The keys that the next reads in `input` will use, as far as they can be found cheaply. The
    /// state machine looks up several keys at a time faster than one after the other.
    fn peek_keys<'a>(&self, _input: &'a [u8]) -> Expected<'a> {
        Expected::default()
    }

    /// The length of the complete requests in `input`, if all of them are plain reads. `None` if there
    /// may be another kind of request. `input` begins with a request.
    fn measure_plain_reads(&self, input: &[u8]) -> Option<usize> {
        input.is_empty().then_some(0)
    }

    /// Appends the reply to the oldest request without one. A codec whose
    /// [`awaits_reply`](Codec::awaits_reply) is true may instead return another request, and append
    /// nothing: the next call then brings the reply to that request.
    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request>;

    /// Like [`Codec::encode_with`], for a reply that is one value of this length. It leaves out the
    /// value, and returns its offset in `output`. If that isn't possible, it does nothing.
    fn encode_around(&mut self, _length: usize, _output: &mut BytesMut) -> Option<usize> {
        None
    }

    /// Like [`Codec::decode_with`], for a codec that no node serves.
    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Decoded>, ProtocolError> {
        self.decode_with(input, &mut NoNode::default())
    }

    /// Like [`Codec::encode_with`], for a codec that no node serves.
    fn encode(&mut self, reply: &Reply, output: &mut BytesMut) -> Option<Request> {
        self.encode_with(reply, output, &mut NoNode::default())
    }

    /// The commands of which the last request was made. The user needs the permission for each of
    /// them.
    fn calls(&self) -> Calls {
        Calls::Implied
    }

    /// Whether the last decoded commands are queued for a later request, as after MULTI, or while a
    /// conditional write of HTTP reads its key.
    fn is_in_transaction(&self) -> bool {
        false
    }

    /// Whether the client has sent READONLY at the cluster port.
    fn follows_readonly(&self) -> bool {
        false
    }

    /// Whether the client has turned CLIENT NO-TOUCH on.
    fn no_touch(&self) -> bool {
        false
    }

    /// The auth context of the last request, if its sender has this login.
    fn auth_context(&self, login: Login) -> AuthContext {
        let follows_readonly = self.follows_readonly();
        let no_touch = self.no_touch();
        AuthContext { follows_readonly, no_touch, ..AuthContext::new(login, self.calls()) }
    }

    /// Whether the reply to the last request has to be encoded before the next one is decoded.
    fn awaits_reply(&self) -> bool {
        false
    }

    /// Whether pushed messages have to be in RESP3; `None` if the protocol has none.
    fn pushes_resp3(&self) -> Option<bool> {
        None
    }

    /// Returns the request that ends the subscriptions to the shard channels of these slots, if the
    /// connection has any. Its reply has to be encoded like that to a decoded request.
    fn leave_slots(&mut self, _slots: &Slots, _node: &mut dyn NodeContext) -> Option<Request> {
        None
    }

    /// Whether a user may have all subscriptions of the connection. `None` is an ended login.
    fn may_listen(&self, _user: Option<&User>) -> bool {
        true
    }

    /// The oldest command of Redis without a reply, encoded for the slow log. Empty if there is
    /// none.
    fn oldest_request(&self) -> Box<[u8]> {
        Box::default()
    }

    /// Memory taken by incomplete requests, and by those that are queued for later.
    fn buffered_bytes(&self) -> usize {
        0
    }

    /// Whether the last decoded request ends the connection. Input after it is ignored.
    fn ends_connection(&self) -> bool {
        false
    }

    /// Appends a last message to the client, before an error closes the connection.
    fn farewell(&mut self, _error: &ProtocolError, _output: &mut BytesMut) {}
}

/// What the first bytes of a connection tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recognition {
    /// The protocol isn't clear yet.
    NeedMore,
    /// The connection speaks this protocol, from its first byte on.
    Protocol(Protocol),
    /// The connection has to be closed.
    Close(CloseReason),
}

/// Why a connection is closed before its protocol is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// A TLS ClientHello.
    #[error("this node has no certificate: start it with --tls-cert and --tls-key")]
    Tls,
    /// No protocol begins with this byte.
    #[error("unknown protocol")]
    UnknownProtocol,
    /// An HTTP request line is longer than 8 KiB.
    #[error("HTTP request line is too long")]
    LineTooLong,
    /// The preface of HTTP/2.
    #[error("HTTP/2 is not supported")]
    Http2,
    /// A line that only a browser sends: `POST …` or `Host:` as a text command. A web page can make
    /// a browser send requests to this port, and the lines of its body must not be executed.
    #[error("a browser sent this request")]
    CrossProtocol,
}

impl CloseReason {
    /// The bytes that are sent before the connection is closed.
    pub fn farewell(self, node: &dyn NodeContext) -> Bytes {
        match self {
            Self::LineTooLong => http::line_too_long(node),
            Self::Http2 => http::unknown_version(node),
            Self::Tls | Self::UnknownProtocol | Self::CrossProtocol => Bytes::new(),
        }
    }
}

/// The longest HTTP request line, with its end.
const MAX_REQUEST_LINE_BYTES: usize = 8 << 10;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

const HTTP_METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "TRACE", "CONNECT"];

/// Finds out which protocol a connection speaks from the bytes that it began with.
///
/// | first byte | protocol |
/// |---|---|
/// | 0x01–0x1F except 0x09, 0x0A, 0x0D, 0x16 | binary |
/// | 0x16 | a TLS ClientHello: close |
/// | `*` | RESP |
/// | 0x00, 0x7F–0xFF | close |
/// | 0x09, 0x0A, 0x0D | text |
/// | printable | HTTP if the line is a request line of HTTP/1, else text |
///
/// Two printable beginnings close the connection: the preface of HTTP/2, and `POST ` or `Host:` in a
/// line that isn't an HTTP request line, because only browsers send that.
///
/// Only a line that begins like an HTTP request line (`GET /`) has to be complete for the decision.
/// Any other line is text as soon as it differs from all these beginnings. Whether such lines are
/// really those of the text protocol is a question for [`plain_lines`].
pub fn recognise(bytes: &[u8]) -> Recognition {
    let Some(&first) = bytes.first() else { return Recognition::NeedMore };
    match first {
        b'\t' | b'\n' | b'\r' => Recognition::Protocol(Protocol::Text),
        0x16 => Recognition::Close(CloseReason::Tls),
        0x01..=0x1f => Recognition::Protocol(Protocol::Binary),
        b'*' => Recognition::Protocol(Protocol::Resp),
        0x00 | 0x7f..=0xff => Recognition::Close(CloseReason::UnknownProtocol),
        _ => recognise_line(bytes),
    }
}

/// Tells HTTP from text, by a line that begins with a printable character.
fn recognise_line(bytes: &[u8]) -> Recognition {
    if bytes.starts_with(HTTP2_PREFACE) {
        return Recognition::Close(CloseReason::Http2);
    }

    // Request lines up to the first bytes of their targets.
    let targets = |method| ["/", "*", "http"].map(|target| format!("{method} {target}"));
    let openings = || HTTP_METHODS.into_iter().flat_map(targets);
    if openings().any(|opening| bytes.starts_with(opening.as_bytes())) {
        return recognise_request_line(bytes);
    }

    let may_be_http = openings().any(|opening| opening.as_bytes().starts_with(bytes));
    if may_be_http || HTTP2_PREFACE.starts_with(bytes) {
        return Recognition::NeedMore;
    }
    recognise_text(bytes)
}

/// Tells text from the requests of a browser that look like it.
fn recognise_text(bytes: &[u8]) -> Recognition {
    let may_be =
        |opening: &[u8]| bytes.len() < opening.len() && prefix_ignoring_case(opening, bytes);
    if is_cross_protocol(bytes) {
        Recognition::Close(CloseReason::CrossProtocol)
    } else if BROWSER_PREFIXES.into_iter().any(may_be) {
        Recognition::NeedMore
    } else {
        Recognition::Protocol(Protocol::Text)
    }
}

/// Lines that browsers send, but users of the text protocol don't.
const BROWSER_PREFIXES: [&[u8]; 2] = [b"POST ", b"HOST:"];

/// Whether a plain line was sent by a browser.
fn is_cross_protocol(line: &[u8]) -> bool {
    let begins =
        |opening: &&[u8]| line.len() >= opening.len() && prefix_ignoring_case(opening, line);
    BROWSER_PREFIXES.iter().any(begins)
}

fn prefix_ignoring_case(a: &[u8], b: &[u8]) -> bool {
    a.iter().zip(b).all(|(a, b)| a.eq_ignore_ascii_case(b))
}

/// Tells HTTP from text by the version at the end of a line that begins like a request line.
fn recognise_request_line(bytes: &[u8]) -> Recognition {
    let window = &bytes[..bytes.len().min(MAX_REQUEST_LINE_BYTES)];
    let Some(end) = window.iter().position(|&byte| byte == b'\n') else {
        if window.len() == MAX_REQUEST_LINE_BYTES {
            return Recognition::Close(CloseReason::LineTooLong);
        }
        return Recognition::NeedMore;
    };

    if is_request_line(&window[..end]) {
        return Recognition::Protocol(Protocol::Http);
    }
    recognise_text(bytes)
}

/// Whether a line, without its line feed, has a method, a target and a version of HTTP/1.
fn is_request_line(line: &[u8]) -> bool {
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let words: Vec<&[u8]> = line.splitn(4, |&byte| byte == b' ').collect();
    matches!(words[..], [_, _, b"HTTP/1.0" | b"HTTP/1.1"])
}

/// Cuts `bytes` into pieces of these sizes, in turns, like a socket may deliver them.
#[cfg(test)]
fn pieces<'a>(mut bytes: &'a [u8], sizes: &'a [usize]) -> impl Iterator<Item = &'a [u8]> {
    let sizes = sizes.iter().cycle();
    sizes.map_while(move |&size| {
        let piece = bytes.split_off(..size.min(bytes.len()))?;
        (!piece.is_empty()).then_some(piece)
    })
}
