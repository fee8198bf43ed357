//! The declaration of a command, one call of it, and the plan that executes the call.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use super::format::{Format, NO_VALID_REPLY};
use super::parse::Words;
use super::session::{Exec, Session};
use super::write::{Writer, encode_reply};
use crate::acl::Denial;
use crate::encoding::parse_i64;
use crate::protocol::Limits;
use crate::protocol::node_context::NodeContext;
use crate::request::call::pubsub::{Changes, request_for};
use crate::request::syntax::{CommandError, NOT_AN_INTEGER, SYNTAX};
use crate::request::{
    Answer, Batch, Command, Consistency, DATABASES, Declaration, FORMAT_1_PARTS, Key, Many,
    Request, Status, Verb,
};
use crate::types as calls;

/// Declares the commands of a file as `COMMANDS`. Each has a summary, a name, an arity, [`flags`],
/// ACL categories, keys, and the function that plans it; see [`Declaration`].
macro_rules! commands {
    ($(group $group:literal $(
        #[doc = $summary:literal]
        $name:literal $arity:literal $flags:ident [$($category:ident)*]
        $([$($access:ident $(.$method:ident $arguments:tt)+),+])? => $run:expr;
    )+)+) => {
        pub(super) static COMMANDS: &[super::call::Spec] = &[$($(super::call::Spec {
            declaration: $crate::request::Declaration {
                name: $name,
                arity: $arity,
                categories: &[$($crate::request::Category::$category),*],
                keys: &[$($($crate::request::Access::$access$(.$method$arguments)+),+)?],
                summary: $summary.trim_ascii_start(),
            },
            flags: super::call::flags::$flags,
            group: $group,
            run: $run,
            subcommands: &[],
        },)+)+];
    };
}
pub(super) use commands;

/// The flags of COMMAND that don't follow from the categories and the keys.
pub(super) mod flags {
    pub const PLAIN: &str = "";
    /// The command is refused when memory is full.
    pub const GROWS: &str = "denyoom";
    pub const LOCAL: &str = "loading stale";
    /// The command is refused in a transaction.
    pub const NO_MULTI: &str = "loading stale no_multi";
    /// The command is about the node. In a transaction, it runs when the reply to EXEC is written.
    pub const NODE: &str = "noscript loading stale";
    /// In a transaction, the command runs at once instead of being queued.
    pub const IMMEDIATE: &str = "loading stale skip_queue";
    pub const SCRIPT: &str = "noscript stale skip_monitor no_mandatory_keys";
    pub const READ_SCRIPT: &str = "readonly noscript stale skip_monitor no_mandatory_keys";
    pub const ABOUT_SCRIPTS: &str = "noscript";
    pub const LOAD_SCRIPT: &str = "noscript stale";
}

/// A command or a subcommand, with its code.
#[derive(Clone, Copy)]
pub(super) struct Spec {
    pub(super) declaration: Declaration,
    pub(super) flags: &'static str,
    /// The command's group in the documentation of Redis.
    pub(super) group: &'static str,
    pub(super) run: fn(&mut Call<'_>) -> PlanResult,
    pub(super) subcommands: &'static [Spec],
}

impl std::ops::Deref for Spec {
    type Target = Declaration;

    fn deref(&self) -> &Declaration {
        &self.declaration
    }
}

impl Spec {
    /// Plans a call of this command.
    #[inline]
    pub(super) fn plan(&self, call: &mut Call<'_>) -> Plan {
        let plan = (self.run)(call).unwrap_or_else(error_reply);
        // These commands can change what CLIENT LIST shows of the connection.
        if matches!(self.group, "connection" | "transactions") {
            call.session.publish_description(call.node);
        }
        plan
    }
}

/// How the node executes a command and makes its reply.
pub(super) enum Plan {
    /// The command is done, and this is its encoded reply.
    Reply(Bytes),
    /// The same, but the reply is sent after a delay.
    DelayedReply(Duration, Bytes),
    /// The state machine executes these commands, and the format makes a reply of their answers.
    Execute(Vec<Command>, Format),
    /// The command needs another kind of request, or several requests.
    Request(Step),
    /// The verdict on the command is pending. It had no effect, and is planned again later.
    Pending,
}

/// What to do with the reply to a request.
pub(super) enum Continuation {
    /// The format makes the command's reply of the state machine's answers.
    Write(Format),
    /// The function continues a command of several requests. It holds this many bytes meanwhile.
    Then(usize, Box<Resume>),
    /// WATCH stores the versions of these keys.
    Watch(Vec<Key>),
    /// EXEC writes the replies of all commands.
    Exec(Box<Exec>),
    /// EXEC goes on after the change of the cluster's settings that its commands ask for.
    ExecAfterConfigure(Box<Exec>),
    /// CONFIG SET changes the node's own settings, once those of the cluster have changed.
    Configure(Box<Configure>),
    /// INFO needs the node's status, and then the number of keys.
    Info(Box<WriteInfo>, Option<Box<Status>>),
    /// TIME, ROLE and LEADER need only the node's status, of which this function makes the reply.
    Status(WriteStatus),
    /// The router changes the connection's subscriptions.
    Confirm(Box<Confirmation>),
}

/// A finished reply that waits until the router has changed subscriptions.
pub(super) struct Confirmation {
    pub(super) reply: Bytes,
    pub(super) changes: Changes,
    /// Whether the client expects messages in RESP3 until then.
    pub(super) resp3: bool,
}

impl Confirmation {
    pub(super) fn step(self) -> Step {
        (request_for(&self.changes), Continuation::Confirm(Box::new(self)))
    }
}

/// A request, and what to do with its reply.
pub(super) type Step = (Request, Continuation);

/// Writes the reply of a command from the answers to its last request, or returns the next step.
type Resume = dyn FnOnce(&[Answer], &mut Writer<'_>) -> Option<Step> + Send;

type Configure = dyn FnOnce(&mut dyn NodeContext) + Send;

pub(super) type WriteStatus = fn(&Status, &dyn NodeContext, &mut Writer<'_>);

type WriteInfo = dyn Fn(&Status, &[Answer], &mut Writer<'_>) + Send;

pub(super) type PlanResult = Result<Plan, CommandError>;

/// A command, and the connection that sent it.
pub(super) struct Call<'a> {
    pub(super) words: &'a Words,
    pub(super) session: &'a mut Session,
    /// The node that serves the connection.
    pub(super) node: &'a mut dyn NodeContext,
    pub(super) limits: &'a Limits,
    /// The command's name in the table.
    pub(super) name: &'static str,
}

impl Call<'_> {
    pub(super) fn count(&self) -> usize {
        self.words.count()
    }

    pub(super) fn get(&self, i: usize) -> &[u8] {
        self.words.get(i)
    }

    /// Returns word `i` as text, with a replacement character for each invalid sequence.
    pub(super) fn text(&self, i: usize) -> Cow<'_, str> {
        String::from_utf8_lossy(self.get(i))
    }

    /// Returns a word that outlives this call. In a transaction, small words are copied, because a
    /// slice would keep the whole input buffer in memory until EXEC.
    pub(super) fn bytes(&self, i: usize) -> Bytes {
        const SMALL_BYTES: usize = 4 << 10;
        if self.session.is_in_transaction() && self.get(i).len() <= SMALL_BYTES {
            return Bytes::copy_from_slice(self.get(i));
        }
        self.words.bytes(i)
    }

    /// Limits the number of words of a command that does a lot of work for each word.
    pub(super) fn check_word_limit(&self) -> Result<(), CommandError> {
        const MAX_WORDS: usize = 128;
        if self.count() <= MAX_WORDS { Ok(()) } else { Err(SYNTAX) }
    }

    /// Whether word `i` equals `word`, ignoring case.
    pub(super) fn is(&self, i: usize, word: &str) -> bool {
        self.get(i).eq_ignore_ascii_case(word.as_bytes())
    }

    /// Returns word `i` as a key of the selected database.
    pub(super) fn key(&self, i: usize) -> Key {
        Key { db: self.session.settings.db, name: self.bytes(i) }
    }

    pub(super) fn integer(&self, i: usize) -> Result<i64, CommandError> {
        parse_i64(self.get(i)).ok_or(NOT_AN_INTEGER)
    }

    /// Parses word `i` as the number of a database.
    pub(super) fn db(&self, i: usize) -> Result<u8, CommandError> {
        let db = u8::try_from(self.integer(i)?).ok().filter(|&db| db < DATABASES);
        Ok(db.ok_or("ERR DB index is out of range")?)
    }

    /// The error for a subcommand with the wrong number of words.
    pub(super) fn invalid_subcommand(&self) -> CommandError {
        let (word, container) = (self.text(1), self.text(0).to_uppercase());
        let what = "unknown subcommand or wrong number of arguments";
        format!("ERR {what} for '{word}'. Try {container} HELP.").into()
    }

    /// Plans a command whose arguments are all keys, or for `Set` keys with their values.
    pub(super) fn for_each_key(&self, verb: Verb) -> PlanResult {
        let step = verb.words_per_key();
        let count = (self.count() - 1) / step;
        let queued = self.session.transaction.as_ref().map_or(0, |it| it.commands.len());
        let is_packed = count > 1 && queued + count > FORMAT_1_PARTS;
        let commands = if is_packed {
            let (db, words) = (self.session.settings.db, (1..self.count()).map(|i| self.get(i)));
            let many = match self.words.packed() {
                Some(many) => many.in_db(db),
                // The parser packs only long commands, and no inline ones.
                None => Many::new(verb, db, words).map_err(|_| SYNTAX)?,
            };
            vec![Command::Many(many)]
        } else {
            let command = |i| match verb {
                Verb::Get => Command::Get(self.key(i)),
                Verb::Exists => Command::Exists(self.key(i)),
                Verb::Delete => Command::Delete(self.key(i)),
                Verb::Set => Command::set(self.key(i), self.bytes(i + 1)),
            };
            (1..self.count()).step_by(step).map(command).collect()
        };
        let format = match verb {
            Verb::Get if is_packed => Format::of(|answer, out| match answer {
                Answer::Nested(Some(items)) => {
                    Format::Bulks(items.len()).write("mget", &mut items.iter(), out);
                }
                _ => out.error(NO_VALID_REPLY),
            }),
            Verb::Get => Format::Bulks(count),
            Verb::Exists | Verb::Delete => Format::Sum(commands.len()),
            Verb::Set => Format::AllOk(commands.len()),
        };
        Ok(Plan::Execute(commands, format))
    }

    /// Makes one command of all words, which the state machine parses.
    pub(super) fn as_command(&self) -> Result<Command, CommandError> {
        let words = calls::Words::of((0..self.count()).map(|i| self.get(i)));
        calls::Call::new(self.session.settings.db, self.session.resp3, words).map(Command::Call)
    }

    /// Returns a plan whose reply is written by `write`.
    pub(super) fn reply(&self, write: impl FnOnce(&mut Writer<'_>)) -> PlanResult {
        Ok(Plan::Reply(encode_reply(self.session.resp3, write)))
    }

    pub(super) fn ok(&self) -> PlanResult {
        Ok(Plan::Reply(Bytes::from_static(b"+OK\r\n")))
    }
}

/// Returns the plan of a command that is a single command of the state machine.
pub(super) fn execute(command: Command, format: Format) -> PlanResult {
    Ok(Plan::Execute(vec![command], format))
}

impl From<Denial> for CommandError {
    fn from(denial: Denial) -> Self {
        denial.kind().with_word(&denial.to_string()).into()
    }
}

pub(super) fn error_reply(error: CommandError) -> Plan {
    Plan::Reply(encode_reply(false, |out| out.error(&error.0)))
}

/// Ends a command whose answers don't match its request.
pub(super) fn mismatch(out: &mut Writer<'_>) -> Option<Step> {
    out.error(NO_VALID_REPLY);
    None
}

/// Returns a request that executes these commands as a batch, without guards.
pub(super) fn batch_request(commands: Vec<Command>, consistency: Consistency) -> Request {
    Request::Run { batch: Batch::all(commands), consistency, session: None }
}
