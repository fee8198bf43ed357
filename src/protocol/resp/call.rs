//! A command and its connection, and the plan that executes the command.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use super::format::Format;
use super::info::Info;
use super::parse::Words;
use super::server::Wait;
use super::session::Session;
use super::transaction::Exec;
use super::write::{Writer, encode_reply};
use crate::encoding::parse_i64;
use crate::protocol::Limits;
use crate::protocol::node_context::NodeContext;
use crate::request::{Command, DATABASES, Key, Request, Status};

/// Why a command isn't executed: the text of its error reply, which begins with a code word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommandError(pub(super) Cow<'static, str>);

impl CommandError {
    /// Returns a plan whose reply is this error.
    pub(super) fn reply(self) -> Plan {
        Plan::Reply(encode_reply(false, |out| out.error(&self.0)))
    }
}

impl From<&'static str> for CommandError {
    fn from(text: &'static str) -> Self {
        Self(text.into())
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

pub(super) const SYNTAX: CommandError = CommandError(Cow::Borrowed("ERR syntax error"));
pub(super) const NOT_AN_INTEGER: CommandError =
    CommandError(Cow::Borrowed("ERR value is not an integer or out of range"));

/// How the node executes a command and makes its reply.
#[derive(Debug)]
pub(super) enum Plan {
    /// The command is done, and this is its encoded reply.
    Reply(Bytes),
    /// The same, but the reply is sent after a delay.
    DelayedReply(Duration, Bytes),
    /// The state machine executes these commands, and the format makes a reply of their answers.
    Execute(Vec<Command>, Format),
    /// The command needs another kind of request, or several requests.
    Request(Request, Continuation),
}

/// What to do with the reply to a request.
#[derive(Debug)]
pub(super) enum Continuation {
    /// The format makes the command's reply of the state machine's answers.
    Write(Format),
    /// KEYS scans the database in several steps.
    Keys {
        /// The keys found so far.
        found: Vec<Bytes>,
        /// The memory that these keys take.
        bytes: usize,
        /// The pattern of the command.
        pattern: Bytes,
        /// The database to scan.
        db: u8,
    },
    /// RANDOMKEY looks for keys after a random cursor, and then from the beginning.
    RandomKey {
        /// Decides which of the found keys is returned.
        random: u64,
        /// The database to search.
        db: u8,
        /// Whether the search has started again from the beginning.
        wrapped: bool,
    },
    /// WATCH stores the versions of these keys.
    Watch(Vec<Key>),
    /// EXEC writes the replies of all commands.
    Exec(Exec),
    /// INFO needs the node's status, and then the number of keys.
    Info(Info),
    /// WAIT and WAITAOF ask again until enough disks have the writes, or time is up.
    Wait(Wait),
    /// OBJECT IDLETIME and FREQ. The first request only makes sure that the earlier commands of the
    /// connection have been executed. The second returns the key's usage.
    Usage {
        /// The key of the command.
        key: Key,
        /// Whether to return the frequency instead of the idle time.
        frequency: bool,
    },
    /// TIME, ROLE and LEADER need only the node's status, of which this function makes the reply.
    Status(fn(&Status, &mut Writer<'_>)),
}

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

    /// Returns a plan whose reply is written by `write`.
    pub(super) fn reply(&self, write: impl FnOnce(&mut Writer<'_>)) -> Plan {
        Plan::Reply(encode_reply(self.session.resp3, write))
    }

    pub(super) fn ok(&self) -> PlanResult {
        Ok(Plan::Reply(Bytes::from_static(b"+OK\r\n")))
    }
}

/// Returns the plan of a command that is a single command of the state machine.
pub(super) fn execute(command: Command, format: Format) -> PlanResult {
    Ok(Plan::Execute(vec![command], format))
}
