//! The spec of a call: its facts, its function, and what it costs.

use std::ops::Deref;

use super::args::Args;
use super::data::{Data, Outcome};
use super::facts::{CommandFacts, Flags};
use crate::util::format::Format;

/// Says that a call may visit all rows of its keys.
pub const ALL_ROWS: fn(&Args) -> usize = |_| usize::MAX;

/// Says that only a dry run can show whether a call stays within the limits.
pub const UNBOUNDED: fn(&Args) -> Reach = |_| Reach::Unbounded;

/// How the sizes of a call's keys bound its steps and its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// It takes a few steps for each row that it visits, and returns a row at most once for each
    /// argument.
    EachRow,
    /// It may look each row up in all its other keys.
    EachRowPerKey,
    /// The sizes give no bound, or its arguments may exceed a limit of their own. A transaction
    /// with writes and such a call gets a dry run.
    Unbounded,
}

/// The function of a command.
#[derive(Debug, Clone, Copy)]
pub enum Code {
    /// It only reads, so any node serves it like GET.
    Query(fn(&Args, &Data) -> Outcome),
    /// It goes through the log.
    Change(fn(&Args, &mut Data) -> Outcome),
    /// The leader runs it in `lua`, and only its effects enter the log.
    Lua(Script),
}

/// The jobs for which a command needs Lua.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// Runs the script source in argument 1, and stores it.
    Eval,
    /// Runs the stored script whose digest is argument 1.
    EvalSha,
    /// Runs the function whose name is argument 1.
    Fcall,
    /// Compiles the script source in argument 2, and stores it.
    LoadSource,
    /// Runs the source of a library to learn its functions, and stores them.
    LoadLibrary,
    /// Loads each library in a payload of FUNCTION DUMP.
    RestoreLibraries,
    /// Runs KEYS with the pattern in argument 1, as if a script had called it.
    Keys,
}

/// The facts by which the router makes a command wait.
#[derive(Debug, Clone, Copy)]
pub struct Blocking {
    /// The timeout of a call, where 0 means for ever; `None` if it doesn't block.
    pub timeout_ms: fn(&Args) -> Option<u64>,
    /// Returns the position of the timeout, and the argument that expresses this many milliseconds.
    pub timeout_arg: fn(&Args, u64) -> Option<(usize, String)>,
    /// Takes the arguments and the keys of a call, and returns a query on each key that it waits
    /// for. The reply is the number of such calls that would no longer reply nil.
    pub queries: fn(&Args, &[&[u8]]) -> Vec<Args>,
}

/// Everything that is known about a call.
#[derive(Debug, Clone, Copy)]
pub struct Definition {
    pub facts: CommandFacts,
    pub code: Code,
    /// The first format that has the options in these arguments, if some are newer than the
    /// command. A cluster in an earlier format refuses the call. Its log may hold such arguments
    /// anyway, so the function has to treat them as unknown there; see [`Data::format`].
    pub options_since: fn(&Args) -> Format,
    pub blocking: Option<Blocking>,
    /// For a blocked call that time alone can serve: a query on each key. The reply is the number
    /// of milliseconds after which an attempt is worth repeating, or nil if the key has to change.
    pub due_queries: fn(&Args) -> Vec<Args>,
    /// The keys of the hidden database on which it works. It then has no other keys.
    pub hidden: &'static [&'static str],
    /// The most that a key can hold afterwards, in bytes, if the arguments specify that size.
    pub size: fn(&Args) -> u64,
    /// Whether a write adds a little while it helps to empty a full cache. It may then use the
    /// reserve above the memory limit.
    pub uses_reserve: bool,
    /// The most rows that a call visits besides its arguments, or [`ALL_ROWS`]. Rows that it
    /// removes don't count, because each of them was added by a write that has paid for it.
    pub visits: fn(&Args) -> usize,
    /// Whether a call uses [`Data::other`].
    pub reads_other_keys: fn(&Args) -> bool,
    /// Whether a write uses [`Data::random`], whose seed then depends on the data of its keys.
    pub uses_random: bool,
    /// Whether a call gives an expiry time by the wall clock.
    pub has_absolute_expiry: fn(&Args) -> bool,
    /// The most elements that a call returns from one key. Without this function, a write or a fast
    /// read returns one for each argument, and any other read may return all.
    pub returns: Option<fn(&Args) -> usize>,
    /// The most rows that a write removes besides those that it names or returns, as a trim does, or
    /// [`ALL_ROWS`].
    pub removes: fn(&Args) -> usize,
    pub reach: fn(&Args) -> Reach,
    /// Whether the reply of a read may repeat an element any number of times.
    pub repeats: bool,
    /// The keyspace notification for each changed key, unless the function uses [`Data::notify`].
    pub event: Option<&'static str>,
    /// Whether notifications report a key as new even if it has replaced another, as for RESTORE.
    pub creates_anew: bool,
}

impl Definition {
    pub const fn new(facts: CommandFacts, code: Code) -> Self {
        let visits_all = facts.has(Flags::STORES) || matches!(code, Code::Query(_));
        Self {
            facts,
            code,
            options_since: |_| Format::OLDEST,
            blocking: None,
            due_queries: |_| Vec::new(),
            hidden: &[],
            size: |_| 0,
            uses_reserve: false,
            visits: if visits_all { ALL_ROWS } else { |_| 0 },
            reads_other_keys: |_| false,
            uses_random: false,
            has_absolute_expiry: |_| false,
            returns: None,
            removes: |_| 0,
            reach: |_| Reach::EachRow,
            repeats: false,
            event: Some(facts.declaration.name),
            creates_anew: false,
        }
    }

    /// The job for Lua, if the call has one.
    pub fn script(&self) -> Option<Script> {
        if let Code::Lua(script) = self.code { Some(script) } else { None }
    }
}

impl Deref for Definition {
    type Target = CommandFacts;

    fn deref(&self) -> &CommandFacts {
        &self.facts
    }
}

impl PartialEq for Definition {
    fn eq(&self, other: &Self) -> bool {
        self.declaration == other.declaration
    }
}

impl Eq for Definition {}
