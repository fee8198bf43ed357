//! Any Redis command as a list of arguments, for the binary protocol and HTTP.
//!
//! The arguments go to a session of `commands`, which checks the permissions and plans the command.
//! Its reply becomes a [`Value`]. So a new command needs no code here.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::node_context::NodeContext;
use super::resp::check_limits;
use super::{Decoded, Limits};
use crate::acl::Calls;
pub use crate::commands::advice_for_command;
pub use crate::commands::effect::Effect;
use crate::commands::effect::facts_of_args;
pub(crate) use crate::commands::effect::wait_of;
use crate::commands::reply::writer::{Dialect, value_of};
use crate::commands::{self, CommandSession, Input, SessionAction};
use crate::request::{
    Answer, Category, Consistency, DATABASES, Declaration, ErrorKind, Reply, Request, SessionStamp,
    Value,
};
use crate::types::{Args, Flags};

/// Finds the command or the subcommand that these arguments name.
pub fn declaration_of(args: &[Bytes]) -> Option<&'static Declaration> {
    facts_of_args(args).map(|facts| &facts.declaration)
}

/// Whether a command changes its connection, so that only clients of RESP can use it.
pub fn needs_resp(command: &Declaration) -> bool {
    commands::facts_of(command).is_some_and(|facts| facts.has(Flags::NEEDS_RESP))
}

/// Whether a command is about scripts or functions, which have no sessions.
fn is_scripting(command: &Declaration) -> bool {
    command.is_in(Category::Scripting)
}

/// A command, together with the settings that RESP would take from the connection.
#[derive(Debug)]
pub(crate) struct Standalone {
    pub db: u8,
    pub consistency: Consistency,
    /// The greatest effect that the client is prepared for.
    pub allowed: Effect,
    pub session: Option<SessionStamp>,
    pub args: Vec<Bytes>,
}

impl Standalone {
    /// Whether the command does more than the client is prepared for. A write without a stamp is
    /// never sent again, so it may be a script or a blocking pop.
    pub fn exceeds_effect(&self) -> bool {
        let is_sent_once = self.allowed == Effect::Write && self.session.is_none();
        let is_on_keys =
            |command: &Declaration| is_scripting(command) || command.is_in(Category::Blocking);
        Effect::of(&self.args) > Some(self.allowed)
            && !(is_sent_once && declaration_of(&self.args).is_some_and(is_on_keys))
    }
}

/// Turns the standalone commands of one connection into requests, and their replies into values.
#[derive(Default)]
pub(crate) struct CallCodec {
    limits: Limits,
    id: u64,
    seed: u64,
    /// The session, from the first command on. The lock only keeps the public codecs `Sync`.
    session: Option<Box<Mutex<CommandSession>>>,
    /// The stamp that the client has given to the last command.
    stamp: Option<SessionStamp>,
}

impl std::fmt::Debug for CallCodec {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Caller").finish_non_exhaustive()
    }
}

impl CallCodec {
    /// Takes the arguments of [`CommandSession::new`].
    pub fn new(limits: Limits, id: u64, seed: u64) -> Self {
        Self { limits, id, seed, session: None, stamp: None }
    }

    fn session(&mut self) -> &mut CommandSession {
        let new = || {
            let mut session = CommandSession::new(self.limits, self.id, self.seed);
            session.state.dialect = Dialect::Tokens;
            Box::new(Mutex::new(session))
        };
        self.session.get_or_insert_with(new).get_mut()
    }

    /// Accepts a command for [`Self::plan`], or returns the reason why it is invalid.
    pub fn begin(&mut self, call: &Standalone) -> Result<(), String> {
        let command = facts_of_args(&call.args);
        if let Some(command) = command
            && command.has(Flags::NEEDS_RESP)
        {
            let name = command.name;
            return Err(format!("'{name}' changes its connection: use a Redis client for it"));
        }
        if call.args.is_empty() {
            return Err("the command has no name".to_owned());
        }
        if call.session.is_some() && call.allowed != Effect::Write {
            return Err(format!("a stamped call needs effect 1, and has {}", call.allowed as u8));
        }
        if call.db >= DATABASES {
            return Err("no such database".to_owned());
        }
        check_limits(&call.args, &self.limits).map_err(|error| error.to_string())?;

        self.stamp = call.session;
        if self.stamp.is_some() && command.is_some_and(|command| is_scripting(command)) {
            self.stamp = None;
        }

        let session = self.session();
        session.state.settings.db = call.db;
        session.state.settings.consistency = call.consistency;
        session.hold(Input { args: Args::of(call.args.iter().map(Bytes::as_ref)), packed: None });
        Ok(())
    }

    /// Returns the request for the command, or a reply that `encode` has written. While the
    /// authorisation is pending, it returns `None` and has to be called again.
    pub fn plan(
        &mut self,
        node: &mut dyn NodeContext,
        encode: impl FnOnce(&Reply, &mut dyn NodeContext) -> Bytes,
    ) -> Option<Decoded> {
        let input = self.session().take_held()?;
        let mut action = self.session().begin(input, node)?;

        match &mut action {
            SessionAction::Request(Request::Run { batch, session, .. }) if batch.is_write() => {
                *session = self.stamp;
            }
            SessionAction::Reply(bytes) | SessionAction::DelayedReply(_, bytes) => {
                *bytes = encode(&reply_of(value_of(bytes.clone())), node);
            }
            _ => {}
        }
        Some(action.into())
    }

    /// Makes an error or an [`Answer::Value`] of the reply to the oldest request. A command such as
    /// KEYS may return its next request instead.
    pub fn finish<'a>(
        &mut self,
        reply: &'a Reply,
        node: &mut dyn NodeContext,
    ) -> Result<Cow<'a, Reply>, Request> {
        if self.session().skip_value(reply, node) {
            return Ok(Cow::Borrowed(reply));
        }

        let mut tokens = BytesMut::new();
        if let Some(next) = self.session().finish(reply, &mut tokens, node) {
            return Err(next);
        }

        match (value_of(tokens.freeze()), reply) {
            // The request's own error has a kind, which its text would lose.
            (Value::Error(_), Reply::Error(..)) => Ok(Cow::Borrowed(reply)),
            (value, _) => Ok(Cow::Owned(reply_of(value))),
        }
    }

    /// The last command.
    pub fn calls(&self) -> Calls {
        self.session.as_deref().map_or(Calls::Implied, |session| session.lock().calls())
    }

    /// The oldest command without a reply, encoded for the slow log.
    pub fn oldest_command(&self) -> Box<[u8]> {
        self.session.as_deref().map(|session| session.lock().oldest_command()).unwrap_or_default()
    }

    pub fn awaits_reply(&self) -> bool {
        self.session.as_deref().is_some_and(|session| session.lock().awaits_reply())
    }

    pub fn buffered_bytes(&self) -> usize {
        self.session.as_deref().map_or(0, |session| session.lock().buffered_bytes())
    }

    pub fn ends_connection(&self) -> bool {
        self.session.as_deref().is_some_and(|session| session.lock().state.is_closing)
    }
}

/// Converts the reply of a command into the reply to its request.
fn reply_of(value: Value) -> Reply {
    let one = |value| Reply::Answers(vec![Answer::Value(value)]);
    let text = match value {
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
