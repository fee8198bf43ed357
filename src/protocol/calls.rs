//! Any command of Redis as a list of words, for the binary protocol and HTTP.
//!
//! The words go through a [`RespCodec`] in RESP3, which checks the rights and plans the command.
//! Its reply becomes a [`Value`]. So a new command needs no code here.

use std::borrow::Cow;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::node_context::NodeContext;
use super::resp::{RespCodec, find_declaration, value_of};
use super::{Codec, Decoded, Limits};
use crate::acl::Calls;
use crate::request::{
    Answer, Call, Category, Consistency, DATABASES, Declaration, ErrorKind, Reply, Request,
    SessionStamp, Value,
};

/// Finds the command or the subcommand that these words call.
pub fn declaration_of(words: &[Bytes]) -> Option<&'static Declaration> {
    const NAME_BYTES: usize = 32;
    let name = words.first().filter(|name| name.len() < NAME_BYTES && !name.contains(&b'|'))?;
    let second = words.get(1).filter(|word| word.len() < NAME_BYTES);
    let subcommand = second.and_then(|word| find_declaration(&[name, &b"|"[..], word].concat()));
    subcommand.or_else(|| find_declaration(name))
}

/// Whether a command changes its connection, so that only clients of RESP can use it.
pub fn needs_resp(command: &Declaration) -> bool {
    let name = command.name;
    command.is_in(Category::Transaction)
        || name.ends_with("subscribe")
        || matches!(name, "auth" | "hello" | "quit" | "readonly" | "readwrite" | "reset" | "select")
        || matches!(name, "client|caching" | "client|reply" | "client|tracking" | "monitor")
}

/// Whether a command is about scripts or functions, which have no sessions.
fn is_scripting(command: &Declaration) -> bool {
    command.is_in(Category::Scripting)
}

/// The time for which these words may block, if they block at all.
pub(crate) fn wait_of(words: &[Bytes]) -> Option<Duration> {
    declaration_of(words).filter(|command| command.is_in(Category::Blocking))?;
    Call::parse(0, words).ok()?.timeout()
}

/// The most that a command does. This decides whether a client may send it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// It changes nothing.
    Read = 0,
    /// It changes keys or publishes, and a session recognises a repetition.
    Write = 1,
    /// No session covers it: it runs a script, waits for an element to take, or changes users,
    /// settings or connections.
    Other = 2,
}

impl Effect {
    /// The effect of the command that these words call, if it is known.
    pub fn of(words: &[Bytes]) -> Option<Self> {
        declaration_of(words).map(|command| match command.name {
            _ if command.is_in(Category::Admin) => Self::Other,
            "eval" | "evalsha" | "fcall" => Self::Other,
            _ if command.is_in(Category::Write) => {
                let is_covered = !is_scripting(command) && wait_of(words).is_none();
                if is_covered { Self::Write } else { Self::Other }
            }
            "publish" | "spublish" => Self::Write,
            _ => Self::Read,
        })
    }
}

/// A command, with the settings that RESP would take from the connection.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub db: u8,
    pub consistency: Consistency,
    /// The greatest effect that the client is prepared for.
    pub allowed: Effect,
    pub session: Option<SessionStamp>,
    pub words: Vec<Bytes>,
}

impl Invocation {
    /// Whether the command does more than the client is prepared for. A write without a stamp is
    /// never sent again, so it may be a script or a blocking pop.
    pub fn exceeds_effect(&self) -> bool {
        let is_sent_once = self.allowed == Effect::Write && self.session.is_none();
        let is_on_keys = |it: &Declaration| is_scripting(it) || it.is_in(Category::Blocking);
        Effect::of(&self.words) > Some(self.allowed)
            && !(is_sent_once && declaration_of(&self.words).is_some_and(is_on_keys))
    }
}

/// Turns the invocations of one connection into requests, and their replies into values.
#[derive(Default)]
pub(crate) struct Caller {
    limits: Limits,
    id: u64,
    seed: u64,
    /// The codec, from the first invocation on. The lock only keeps the public codecs `Sync`.
    resp: Option<Box<Mutex<RespCodec>>>,
    /// The session's stamp for the last invocation.
    stamp: Option<SessionStamp>,
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Caller").finish_non_exhaustive()
    }
}

impl Caller {
    /// Takes the arguments of [`RespCodec::new`].
    pub fn new(limits: Limits, id: u64, seed: u64) -> Self {
        Self { limits, id, seed, resp: None, stamp: None }
    }

    fn resp(&mut self) -> &mut RespCodec {
        let new = || Box::new(Mutex::new(RespCodec::new(self.limits, self.id, self.seed)));
        self.resp.get_or_insert_with(new).get_mut()
    }

    /// Accepts an invocation for [`Self::plan`], or returns the reason why it is invalid.
    pub fn begin(&mut self, call: &Invocation) -> Result<(), String> {
        let command = declaration_of(&call.words);
        if let Some(command) = command.filter(|it| needs_resp(it)) {
            let name = command.name;
            return Err(format!("'{name}' changes its connection: use a Redis client for it"));
        } else if call.words.is_empty() {
            return Err("the command has no name".to_owned());
        } else if call.db >= DATABASES {
            return Err("no such database".to_owned());
        }
        self.stamp = call.session.filter(|_| !command.is_some_and(is_scripting));
        self.resp().hold(call.db, call.consistency, &call.words).map_err(|it| it.to_string())
    }

    /// Returns the request for the invocation, or a reply that `encode` has written. While the
    /// verdict is pending, it returns `None` and has to be called again.
    pub fn plan(
        &mut self,
        node: &mut dyn NodeContext,
        encode: impl FnOnce(&Reply, &mut dyn NodeContext) -> Bytes,
    ) -> Option<Decoded> {
        let mut decoded = self.resp().decode_with(&mut BytesMut::new(), node).ok()??;
        match &mut decoded {
            Decoded::Request(Request::Run { batch, session, .. }) if batch.is_write() => {
                *session = self.stamp;
            }
            Decoded::EncodedReply(bytes) | Decoded::DelayedReply(_, bytes) => {
                *bytes = encode(&reply_of(bytes), node);
            }
            _ => {}
        }
        Some(decoded)
    }

    /// Makes an error or an [`Answer::Value`] of the reply to the oldest request. A command such as
    /// KEYS may return its next request instead.
    pub fn finish<'a>(
        &mut self,
        reply: &'a Reply,
        node: &mut dyn NodeContext,
    ) -> Result<Cow<'a, Reply>, Request> {
        let (resp, mut written) = (self.resp(), BytesMut::new());
        if resp.skip_value(reply) {
            return Ok(Cow::Borrowed(reply));
        }
        match (resp.encode_with(reply, &mut written, node), reply) {
            (Some(next), _) => Err(next),
            (None, Reply::Error(..)) if written.starts_with(b"-") => Ok(Cow::Borrowed(reply)),
            (None, _) => Ok(Cow::Owned(reply_of(&written))),
        }
    }

    /// The command of the last invocation.
    pub fn calls(&self) -> Calls {
        self.resp.as_deref().map_or(Calls::Implied, |it| it.lock().calls())
    }

    pub fn awaits_reply(&self) -> bool {
        self.resp.as_deref().is_some_and(|it| it.lock().awaits_reply())
    }

    pub fn buffered_bytes(&self) -> usize {
        self.resp.as_deref().map_or(0, |it| it.lock().buffered_bytes())
    }

    pub fn ends_connection(&self) -> bool {
        self.resp.as_deref().is_some_and(|it| it.lock().ends_connection())
    }
}

/// Reads a reply that this node has written in RESP3.
fn reply_of(resp: &[u8]) -> Reply {
    let one = |value| Reply::Answers(vec![Answer::Value(value)]);
    let text = match value_of(resp) {
        Value::Error(text) => text,
        value => return one(value),
    };
    match refusal_of(&text) {
        Some((kind, reason)) => Reply::Error(kind, reason),
        None => one(Value::Error(text)),
    }
}

/// Recognises the errors that are no result of a command. They say nothing about an earlier attempt.
pub(crate) fn refusal_of(text: &str) -> Option<(ErrorKind, String)> {
    let (kind, reason) = match text.split_once(' ') {
        Some(("NOAUTH", reason)) => (ErrorKind::NoAuth, reason),
        Some(("NOPERM", reason)) => (ErrorKind::NoPermission, reason),
        Some(("WRONGPASS", reason)) => (ErrorKind::WrongPassword, reason),
        Some(("UNKNOWN", reason)) => (ErrorKind::Unknown, reason),
        Some(("CLUSTERDOWN" | "LOADING" | "MASTERDOWN", reason)) => (ErrorKind::NoLeader, reason),
        _ => return None,
    };
    Some((kind, reason.to_owned()))
}
