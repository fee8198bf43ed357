//! RESP, the protocol of Redis: the server's side of one connection.
//!
//! ```text
//! bytes --parse--> words --table--> command --+--> Plan::Reply    the reply is known already
//!                                             +--> Plan::Execute  commands for the state machine,
//!                                             |                   and the format of the reply
//!                                             +--> Plan::Request  any other request, and how to
//!                                                                 continue with its reply
//! ```
//!
//! Each file imports only those before it in this table.
//!
//! | file | contents |
//! |---|---|
//! | `parse`, `write` | bytes to words, replies to bytes |
//! | `pending_commands` | the commands that have no reply yet, as `SLOWLOG` shows them |
//! | `unknown` | the error for a command that isn't declared |
//! | `lcs`, `format` | the state machine's answers as replies |
//! | `scripts`, `session` | the known scripts; the state of a connection |
//! | `call` | the macro `commands!`, one call of a command, and the plans |
//! | `subscriptions`, `tracking` | `SUBSCRIBE`, `CLIENT TRACKING` and their relatives |
//! | `strings`, `keys`, `eval`, `connection`, `clients` | commands on keys and connections |
//! | `sentinel`, `cluster`, `server`, `info`, `settings`, `config`, `slow` | commands about the node |
//! | `acl` | commands about users, and the check of rights |
//! | `table` | finds commands by name, and describes them for `COMMAND` |
//! | `in_script` | runs the commands that a script calls |
//! | `transaction` | queues commands, and writes the reply to `EXEC` |
//! | `continuation` | writes the reply to a request, or makes the next request of its command |
//!
//! A new command on keys is a [call](crate::request::call), which `table` finds by itself.
//!
//! The rest of this page is the reference for users.
//!
#![doc = include_str!("../docs/redis.md")]

mod acl;
mod call;
mod clients;
mod cluster;
mod config;
mod connection;
mod continuation;
mod eval;
mod format;
#[cfg(feature = "server")]
mod in_script;
mod info;
mod keys;
mod lcs;
mod parse;
mod pending_commands;
mod scripts;
mod sentinel;
mod server;
mod session;
mod settings;
mod slow;
mod strings;
mod subscriptions;
mod table;
#[cfg(test)]
mod tests;
mod tracking;
mod transaction;
mod unknown;
mod write;

use std::collections::VecDeque;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::node_context::NodeContext;
use super::{Codec, Decoded, Limits, ProtocolError};
use crate::acl::{Calls, User};
use crate::request::call::pubsub::TopicKind;
use crate::request::syntax::CommandError;
use crate::request::tracking::Note;
use crate::request::{Answer, Consistency, Declaration, Expected, Reply, Request};
use call::{Call, Continuation, Plan, Spec, batch_request, error_reply, flags};
#[cfg(feature = "server")]
pub use in_script::interpreter;
use parse::{Parser, Words, keys_of_gets};
use pending_commands::{Length, PendingCommands};
pub use session::REDIS_VERSION;
use session::Session;
use write::Writer;
pub(super) use write::value_of;

/// An idle connection keeps the memory for at most this many pending replies.
const MAX_IDLE_CAPACITY: usize = 64;

/// Finds the declaration of a command, or of a subcommand such as `client|id`.
pub fn find_declaration(name: &[u8]) -> Option<&'static Declaration> {
    table::find(name).map(|spec| &spec.declaration)
}

/// Returns all commands, without their subcommands.
pub(super) fn declarations() -> impl Iterator<Item = &'static Declaration> {
    table::ALL.iter().map(|spec| &spec.declaration)
}

/// Whether a word is a command of Redis, be it one that raftcache has or not.
pub(super) fn is_command(word: &[u8]) -> bool {
    let name = str::from_utf8(word).unwrap_or_default().to_ascii_lowercase();
    table::find(word).is_some() || unknown::is_only_in_redis(&name)
}

/// A request that has no reply yet, and what to do with the reply.
struct PendingReply {
    /// The name of the command, for error texts.
    name: &'static str,
    continuation: Continuation,
    resp3: bool,
    wants_reply: bool,
    /// The number under which the request was announced for tracking.
    read: Option<u64>,
    /// The size of the command in [`PendingCommands`].
    shown_length: Length,
}

/// The server's side of a RESP connection.
pub struct RespCodec {
    limits: Limits,
    parser: Parser,
    session: Session,
    pending: VecDeque<PendingReply>,
    /// The text of the commands in `pending`, for SLOWLOG.
    pending_commands: PendingCommands,
    /// Whether the last request needs its reply before the next command can be decoded.
    awaits_reply: bool,
    /// The last command. Most often the next one is the same, which saves a search.
    last_spec: Option<&'static Spec>,
    /// The command that waits for its verdict, or for a change of subscriptions.
    held: Option<Words>,
}

impl RespCodec {
    /// Returns a codec for the connection with the number `id`. `seed` determines its random
    /// choices.
    pub fn new(limits: Limits, id: u64, seed: u64) -> Self {
        Self {
            limits,
            parser: Parser::default(),
            session: Session::new(id, seed),
            pending: VecDeque::new(),
            pending_commands: PendingCommands::default(),
            awaits_reply: false,
            last_spec: None,
            held: None,
        }
    }

    /// Sets whether the client has come to the port for Redis Cluster.
    pub(crate) fn knowing_slots(mut self, knows_slots: bool) -> Self {
        self.session.knows_slots = knows_slots;
        self
    }

    /// Makes a command of another protocol the next one to decode. Its reply is in RESP3.
    pub(super) fn hold(
        &mut self,
        db: u8,
        consistency: Consistency,
        words: &[Bytes],
    ) -> Result<(), ProtocolError> {
        let Session { settings, resp3, .. } = &mut self.session;
        (settings.db, settings.consistency, *resp3) = (db, consistency, true);
        let mut input = BytesMut::with_capacity(words.iter().map(|word| word.len() + 16).sum());
        Writer { bytes: &mut input, resp3: true }.list(words);
        self.held = Parser::default().next(&mut input, &self.limits)?;
        Ok(())
    }

    /// Ends the oldest command without writing its reply, if that is a finished value already.
    pub(super) fn skip_value(&mut self, reply: &Reply) -> bool {
        let is_value = matches!(reply, Reply::Answers(it) if matches!(it[..], [Answer::Value(_)]));
        let next = self.pending.front().map(|pending| &pending.continuation);
        let skips = is_value && matches!(next, Some(Continuation::Write(format::Format::Bulk)));
        if skips && let Some(pending) = self.pending.pop_front() {
            self.forget(pending.shown_length);
        }
        skips
    }

    /// Cleans up after the oldest command, which has left `pending`.
    #[inline(always)]
    fn forget(&mut self, shown_length: Length) {
        self.pending_commands.pop(shown_length);
        // Only the newest request can block later commands, so none is blocked once all are done.
        self.awaits_reply &= !self.pending.is_empty();
        if self.pending.is_empty() && self.pending.capacity() > MAX_IDLE_CAPACITY {
            self.pending.shrink_to(MAX_IDLE_CAPACITY);
        }
    }

    /// Executes a command that needs no request, or returns its request. Returns `None` if the
    /// command has to wait, as for its verdict.
    fn handle(&mut self, words: &Words, node: &mut dyn NodeContext) -> Option<Decoded> {
        let found = self.look_up(words);
        let name = found.as_ref().map_or("", |spec| spec.declaration.name);
        // Changes of subscriptions share a commit, but take another way than other commands.
        if self.pending.back().is_some_and(|it| matches!(it.continuation, Continuation::Confirm(_)))
            && !(name.ends_with("subscribe") || self.session.only_listens())
        {
            self.awaits_reply = true;
            return None;
        }
        let is_monitored = node.note_command(name);
        let mut call = Call { words, session: &mut self.session, node, limits: &self.limits, name };
        let permitted = match found.as_ref().map(|spec| acl::authorize(spec, &mut call)) {
            Ok(Poll::Pending) => return None,
            Ok(Poll::Ready(Err(denial))) => Err(denial.into()),
            _ if call.session.only_listens() => found.and_then(subscriptions::check_allowed),
            _ => found,
        };
        let tracked = call.session.tracking.as_ref().and(permitted.as_ref().ok().copied());
        let monitored = permitted.as_ref().ok().copied().filter(|_| is_monitored);
        let plan = match permitted {
            Ok(spec) if call.session.is_in_transaction() && spec.flags != flags::IMMEDIATE => {
                transaction::queue(spec, &mut call).unwrap_or_else(error_reply)
            }
            Ok(spec) => {
                call.session.calls = Calls::One(&spec.declaration);
                let plan = spec.plan(&mut call);
                // A command that needs no request counts as taking no time.
                if matches!(plan, Plan::Reply(_))
                    && call.node.latency_settings().is_slow(Duration::ZERO)
                {
                    call.node.note_slow_command(&PendingCommands::shown(name, words));
                }
                plan
            }
            Err(error) => error_reply(transaction::reject(&mut call, error)),
        };
        let read = tracked.and_then(|spec| tracking::announce(spec, &plan, &mut call));
        if let Some(spec) = monitored.filter(|_| !matches!(plan, Plan::Pending)) {
            slow::show_to_monitors(spec, &mut call);
        }
        let wants_reply = !matches!(plan, Plan::Pending) && self.session.wants_reply();
        let resp3 = self.session.resp3;
        let (request, continuation) = match plan {
            Plan::Pending => return None,
            Plan::Reply(bytes) if wants_reply => return Some(Decoded::EncodedReply(bytes)),
            Plan::Reply(_) => return Some(Decoded::NoReply),
            Plan::DelayedReply(after, bytes) => {
                let bytes = if wants_reply { bytes } else { Bytes::new() };
                return Some(Decoded::DelayedReply(after, bytes));
            }
            Plan::Execute(commands, format) => {
                let consistency = self.session.settings.consistency;
                (batch_request(commands, consistency), Continuation::Write(format))
            }
            Plan::Request(step) => step,
        };
        let wants_reply = wants_reply || matches!(continuation, Continuation::Confirm(_));
        self.awaits_reply = match &continuation {
            Continuation::Confirm(_) => !name.ends_with("subscribe"),
            Continuation::Exec(exec) => exec.settings.is_some() || exec.needs_status(),
            Continuation::Write(_) => request.blocking_call().is_some(),
            Continuation::Status(_) => false,
            _ => true,
        };
        let shown_length = match request {
            Request::Secure(_) | Request::Configure(_) => {
                self.pending_commands.push_redacted(words, 2)
            }
            _ => self.pending_commands.push(words),
        };
        let pending = PendingReply { name, continuation, resp3, wants_reply, read, shown_length };
        self.pending.push_back(pending);
        Some(Decoded::Request(request))
    }

    /// Returns the command that these words call, if it exists and takes this number of words.
    fn look_up(&mut self, words: &Words) -> Result<&'static Spec, CommandError> {
        let count = words.count();
        let is_named = |spec: &Spec| words.get(0).eq_ignore_ascii_case(spec.name.as_bytes());
        let spec = match self.last_spec {
            Some(spec) if is_named(spec) && spec.fits(count) => spec,
            _ => {
                let spec = table::look_up(words)?;
                let is_one_word =
                    spec.subcommands.is_empty() && spec.name.len() == words.get(0).len();
                self.last_spec = is_one_word.then_some(spec);
                spec
            }
        };
        table::check_length(spec, count, self.limits.batch_commands)?;
        Ok(spec)
    }
}

impl Codec for RespCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        let words = if self.held.is_some() {
            self.held.take()
        } else {
            self.parser.next(input, &self.limits)?
        };
        let Some(words) = words else {
            // A client without a login must not make the parser reserve memory.
            if self.parser.has_long_list() && node.has_login() {
                self.parser.pack(input, &self.limits);
            }
            return Ok(None);
        };
        let decoded =
            if words.count() == 0 { Some(Decoded::NoReply) } else { self.handle(&words, node) };
        match decoded {
            Some(_) => self.parser.reuse(words),
            None => self.held = Some(words),
        }
        Ok(decoded)
    }

    fn has_long_list(&self) -> bool {
        self.parser.has_long_list()
    }

    fn announced_bytes(&self) -> usize {
        self.parser.announced_bytes
    }

    fn peek_keys<'a>(&self, input: &'a [u8]) -> Expected<'a> {
        Expected::new(keys_of_gets(input).map(|name| (self.session.settings.db, name)))
    }

    fn encode_with(
        &mut self,
        reply: &Reply,
        output: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Option<Request> {
        let pending = self.pending.pop_front().expect("each reply has a pending request");
        let PendingReply { name, continuation, resp3, wants_reply, read, shown_length } = pending;
        let start = output.len();
        let mut out = Writer { bytes: output, resp3 };
        let (session, has_later) = (&mut self.session, !self.pending.is_empty());
        let command = (name, continuation);
        if let Some((request, continuation)) =
            continuation::write(session, &self.limits, has_later, command, reply, &mut out, node)
        {
            self.pending.push_front(PendingReply { continuation, ..pending });
            return Some(request);
        }
        self.forget(shown_length);
        read.inspect(|&number| node.track(Note::Replied(number)));
        if output.len() - start > transaction::max_encoded_bytes(&self.limits) {
            output.truncate(start);
            Writer { bytes: output, resp3 }.error(continuation::REPLY_TOO_LARGE);
        }
        if !wants_reply {
            output.truncate(start);
        }
        None
    }

    fn encode_around(&mut self, length: usize, output: &mut BytesMut) -> Option<usize> {
        let pending = self.pending.pop_front_if(|it| {
            let is_bulk = matches!(it.continuation, Continuation::Write(format::Format::Bulk));
            is_bulk && it.wants_reply && it.read.is_none()
        })?;
        self.forget(pending.shown_length);
        Some(Writer { bytes: output, resp3: pending.resp3 }.around_bulk(length))
    }

    fn calls(&self) -> Calls {
        self.session.calls.clone()
    }

    fn awaits_reply(&self) -> bool {
        self.awaits_reply
    }

    fn pushes_resp3(&self) -> Option<bool> {
        match self.pending.back().map(|it| &it.continuation) {
            Some(Continuation::Confirm(it)) => Some(it.resp3),
            _ => Some(self.session.resp3),
        }
    }

    fn may_listen(&self, user: Option<&User>) -> bool {
        let Some(user) = user else { return self.session.subscriptions.is_empty() };
        let may_run =
            |name: &str| find_declaration(name.as_bytes()).is_some_and(|it| user.may_run(it));
        let [channels, patterns, shard_channels] =
            ["subscribe", "psubscribe", "ssubscribe"].map(may_run);
        self.session.subscriptions.iter().all(|(kind, name)| match kind {
            TopicKind::Channel => channels && user.check_channel(name, false).is_ok(),
            TopicKind::Pattern => patterns && user.check_channel(name, true).is_ok(),
            TopicKind::Shard => shard_channels && user.check_channel(name, false).is_ok(),
        })
    }

    fn oldest_request(&self) -> Box<[u8]> {
        self.pending
            .front()
            .map(|pending| self.pending_commands.first(pending.shown_length).into())
            .unwrap_or_default()
    }

    fn buffered_bytes(&self) -> usize {
        let queued = self.session.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
        let watched = self.session.watched.iter();
        let watched: usize = watched.map(|guard| size_of_val(guard) + guard.key.name.len()).sum();
        let gathered = match self.pending.back().map(|pending| &pending.continuation) {
            Some(Continuation::Then(bytes, _)) => *bytes,
            _ => 0,
        };
        let held = self.held.as_ref().map_or(self.parser.packed_bytes(), Words::size_bytes);
        held + queued + watched + gathered + self.pending_commands.size_bytes()
    }

    fn ends_connection(&self) -> bool {
        self.session.is_closing
    }

    fn farewell(&mut self, error: &ProtocolError, output: &mut BytesMut) {
        Writer { bytes: output, resp3: false }.error(&format!("ERR Protocol error: {error}"));
    }
}
