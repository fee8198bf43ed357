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
//! | file | contents |
//! |---|---|
//! | `parse`, `write` | bytes to words, replies to bytes |
//! | `table` | every command: name, number of words, keys, and the function that plans it |
//! | `call` | one command and its connection, and the plans |
//! | `strings`, `keys`, `session`, `clients`, `server`, `info`, `config`, `slow` | the commands |
//! | `unknown` | the error for a command that isn't in the table |
//! | `scripts` | `EVAL` and its relatives |
//! | `transaction` | `MULTI` and `EXEC` |
//! | `pending_commands` | the commands that have no reply yet, as `SLOWLOG` shows them |
//! | `format`, `lcs` | the state machine's answers as replies |
//!
//! The rest of this page is the reference for users.
//!
#![doc = include_str!("../docs/redis.md")]

mod call;
mod clients;
mod config;
mod format;
mod info;
mod keys;
mod lcs;
mod parse;
mod pending_commands;
mod scripts;
mod server;
mod session;
mod slow;
mod strings;
mod table;
#[cfg(test)]
mod tests;
mod transaction;
mod unknown;
mod write;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::node_context::NodeContext;
use super::{Codec, Decoded, Limits, ProtocolError};
use crate::request::{Answer, Consistency, Expected, Guard, Reply, Request};
use call::{Call, CommandError, Continuation, Plan, PlanResult};
use format::Format;
use parse::{Parser, Words, keys_of_gets};
use pending_commands::{Length, PendingCommands};
use session::Session;
use table::Spec;
use write::Writer;

/// The version of Redis that this node reports, and whose replies it gives.
pub const REDIS_VERSION: &str = "7.2.4";

/// An idle connection keeps the memory for at most this many pending replies.
const MAX_IDLE_CAPACITY: usize = 64;

/// Replaces a reply that exceeds the limit. The command has been executed.
const REPLY_TOO_LARGE: &str = "UNKNOWN done, but the reply is too large to send";

/// A request that has no reply yet, and what to do with the reply.
#[derive(Debug)]
struct PendingReply {
    /// The name of the command, for error texts.
    name: &'static str,
    continuation: Continuation,
    resp3: bool,
    wants_reply: bool,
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
    /// Errors in its reply name it.
    last_spec: Option<&'static Spec>,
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
        }
    }

    /// Executes a command that needs no request, or returns its request.
    fn handle(&mut self, words: &Words, node: &mut dyn NodeContext) -> Decoded {
        let spec = table::look_up(words, self.last_spec);
        let planned = match spec.and_then(|spec| self.check_word_count(words).map(|()| spec)) {
            Ok(spec) => self.plan(spec, words, node),
            Err(error) => {
                node.note_command("");
                Err(self.reject_in_transaction(words, error))
            }
        };
        let (wants_reply, resp3) = (self.session.wants_reply(), self.session.resp3);
        let (request, continuation) = match planned.unwrap_or_else(CommandError::reply) {
            Plan::Reply(bytes) if wants_reply => return Decoded::EncodedReply(bytes),
            Plan::Reply(_) => return Decoded::NoReply,
            Plan::DelayedReply(after, bytes) => {
                let bytes = if wants_reply { bytes } else { Bytes::new() };
                return Decoded::DelayedReply(after, bytes);
            }
            Plan::Execute(commands, format) => {
                let consistency = self.session.settings.consistency;
                (table::batch_request(commands, consistency), Continuation::Write(format))
            }
            Plan::Request(request, continuation) => (request, continuation),
        };
        self.awaits_reply = match &continuation {
            Continuation::Exec(exec) => exec.settings.is_some() || exec.needs_status(),
            Continuation::Write(_) | Continuation::Status(_) => false,
            _ => true,
        };
        let name = self.last_spec.map_or("", |spec| spec.name);
        let shown_length = self.pending_commands.push(words);
        let pending = PendingReply { name, continuation, resp3, wants_reply, shown_length };
        self.pending.push_back(pending);
        Decoded::Request(request)
    }

    /// Refuses a command with too many words before it is planned. Each word may become a command
    /// of the state machine, which takes more memory than the word.
    fn check_word_count(&self, words: &Words) -> Result<(), CommandError> {
        let (count, most) = (words.count(), 2 * self.limits.batch_commands + 16);
        if count <= most {
            return Ok(());
        }
        Err(format!("ERR {count} words exceed the limit of {most}").into())
    }

    fn plan(
        &mut self,
        spec: &'static Spec,
        words: &Words,
        node: &mut dyn NodeContext,
    ) -> PlanResult {
        self.last_spec = Some(spec);
        node.note_command(spec.name);
        let is_queued = self.session.is_in_transaction() && !spec.runs_immediately();
        if is_queued && !spec.can_be_queued() {
            self.fail_transaction();
            return Err("ERR Command not allowed inside a transaction".into());
        }
        if is_queued && spec.runs_at_exec() {
            return self.queue_for_exec(spec, words);
        }
        let planned = self.run(spec, words, node);
        if is_queued { self.queue(spec, planned) } else { planned }
    }

    /// Calls the function that plans a command.
    fn run(&mut self, spec: &Spec, words: &Words, node: &mut dyn NodeContext) -> PlanResult {
        let (session, limits) = (&mut self.session, &self.limits);
        let planned = (spec.run)(&mut Call { words, session, node, limits, name: spec.name });
        if spec.may_change_description() {
            self.session.publish_description(node);
        }
        planned
    }

    /// Writes the reply to the command `name` from the answers of the state machine, or returns the
    /// next request that the command needs.
    fn write_answers(
        &mut self,
        name: &str,
        continuation: Continuation,
        answers: &[Answer],
        out: &mut Writer<'_>,
        node: &mut dyn NodeContext,
    ) -> Option<(Request, Continuation)> {
        match (continuation, answers) {
            (Continuation::Write(format), _) => format.write(name, &mut answers.iter(), out),
            (
                Continuation::Keys { mut found, bytes, pattern, db },
                [answer @ Answer::Names { cursor, names }],
            ) => {
                found.extend_from_slice(names);
                let bytes = bytes + answer.size_bytes();
                if bytes > self.limits.reply_bytes {
                    out.error("ERR too many keys for one reply, use SCAN");
                } else if *cursor == 0 {
                    format::write_names(&found, out);
                } else {
                    let step = keys::keys_step(db, *cursor, pattern.clone(), Consistency::Stale);
                    return Some((step, Continuation::Keys { found, bytes, pattern, db }));
                }
            }
            (
                Continuation::RandomKey { random, db, wrapped },
                [Answer::Names { cursor, names }],
            ) => {
                let is_at_end = *cursor == 0;
                if names.is_empty() && !(is_at_end && wrapped) {
                    let step = keys::random_step(db, *cursor, Consistency::Stale);
                    let wrapped = wrapped || is_at_end;
                    return Some((step, Continuation::RandomKey { random, db, wrapped }));
                }
                Format::RandomKey(random).write(name, &mut answers.iter(), out);
            }
            (Continuation::Info(info), _) => info.write(answers, out),
            (Continuation::Wait(wait), [Answer::Integer(others), Answer::Integer(own)]) => {
                return wait.write(*others, *own, out);
            }
            (Continuation::Usage { .. }, [Answer::Item(None)]) => out.null(),
            (Continuation::Usage { key, frequency }, [Answer::Integer(_)]) => {
                return Some((Request::Usage(key.clone()), Continuation::Usage { key, frequency }));
            }
            (
                Continuation::Usage { frequency, .. },
                [Answer::Integer(idle_s), Answer::Integer(uses)],
            ) => {
                // The node doesn't know when the key was used before it started.
                let uptime_s = node.node_info().uptime_s.cast_signed();
                out.integer(if frequency { *uses } else { (*idle_s).min(uptime_s) });
            }
            (Continuation::Watch(keys), _) => {
                for (key, answer) in keys.into_iter().zip(answers) {
                    let version = match answer {
                        Answer::Item(Some(item)) => item.version,
                        _ => 0,
                    };
                    self.session.watched.push(Guard { key, version });
                }
                out.ok();
            }
            (Continuation::Exec(mut exec), _) if exec.needs_status() => {
                exec.answers = answers.to_vec();
                return Some((Request::Status, Continuation::Exec(exec)));
            }
            (Continuation::Exec(exec), _) => self.write_exec(exec, answers, None, out, node),
            _ => out.error(format::NO_VALID_REPLY),
        }
        None
    }

    /// Writes the reply to the command `name`, or returns the next request that it needs.
    fn write(
        &mut self,
        name: &str,
        continuation: Continuation,
        reply: &Reply,
        out: &mut Writer<'_>,
        node: &mut dyn NodeContext,
    ) -> Option<(Request, Continuation)> {
        // The reply to WATCH doesn't contain the values, so their size doesn't matter.
        let is_watch = matches!(continuation, Continuation::Watch(_));
        if !is_watch && reply.size_bytes() > self.limits.reply_bytes {
            if let Continuation::Exec(exec) = continuation {
                self.apply_settings(exec.settings, node);
            }
            out.error(REPLY_TOO_LARGE);
            return None;
        }
        match (continuation, reply) {
            (continuation, Reply::Answers(answers)) => {
                return self.write_answers(name, continuation, answers, out, node);
            }
            (Continuation::Watch(keys), Reply::Error(..)) => {
                // A client may pipeline WATCH and EXEC without looking at this error. With a
                // version that no key has, EXEC returns nil.
                let guard = |key| Guard { key, version: u64::MAX };
                self.session.watched.extend(keys.into_iter().map(guard));
                format::write_error(reply, out);
            }
            // The keys can't be counted now, but INFO can still report the node's status.
            (Continuation::Info(info), Reply::Error(..)) if info.status.is_some() => {
                info.write(&[], out);
            }
            (Continuation::Info(info), Reply::Status(status)) => {
                let request = table::batch_request(info::count_keys(), Consistency::Stale);
                return Some((request, Continuation::Info(info.with_status(status))));
            }
            (Continuation::Status(write), Reply::Status(status)) => write(status, out),
            (Continuation::Exec(_), Reply::GuardFailed) => out.null_array(),
            (Continuation::Exec(mut exec), Reply::Status(status)) => {
                let answers = std::mem::take(&mut exec.answers);
                self.write_exec(exec, &answers, Some(status), out, node);
            }
            _ => format::write_error(reply, out),
        }
        None
    }
}

impl Codec for RespCodec {
    fn decode_with(
        &mut self,
        input: &mut BytesMut,
        node: &mut dyn NodeContext,
    ) -> Result<Option<Decoded>, ProtocolError> {
        Ok(match self.parser.next(input, &self.limits)? {
            None => None,
            Some(words) if words.count() == 0 => Some(Decoded::NoReply),
            Some(words) => {
                let decoded = self.handle(&words, node);
                self.parser.reuse(words);
                Some(decoded)
            }
        })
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
        let PendingReply { name, continuation, resp3, wants_reply, shown_length } = pending;
        let start = output.len();
        let mut out = Writer { bytes: output, resp3 };
        if let Some((request, continuation)) = self.write(name, continuation, reply, &mut out, node)
        {
            self.pending.push_front(PendingReply { continuation, ..pending });
            return Some(request);
        }
        self.pending_commands.pop(shown_length);
        // Only the newest request can block later commands, so none is blocked once all are done.
        self.awaits_reply &= !self.pending.is_empty();
        if self.pending.is_empty() && self.pending.capacity() > MAX_IDLE_CAPACITY {
            self.pending.shrink_to(MAX_IDLE_CAPACITY);
        }
        if output.len() - start > self.limits.reply_bytes {
            output.truncate(start);
            Writer { bytes: output, resp3 }.error(REPLY_TOO_LARGE);
        }
        if !wants_reply {
            output.truncate(start);
        }
        None
    }

    fn awaits_reply(&self) -> bool {
        self.awaits_reply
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
            Some(Continuation::Keys { bytes, .. }) => *bytes,
            _ => 0,
        };
        queued + watched + gathered + self.pending_commands.size_bytes()
    }

    fn ends_connection(&self) -> bool {
        self.session.is_closing
    }

    fn farewell(&mut self, error: &ProtocolError, output: &mut BytesMut) {
        Writer { bytes: output, resp3: false }.error(&format!("ERR Protocol error: {error}"));
    }
}
