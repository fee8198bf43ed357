//! What a command may do, which decides whether a client may send it again.

use std::time::Duration;

use bytes::Bytes;

use super::table::{self, Unknown};
use crate::request::{Call, Category};
use crate::types::{CommandFacts, Flags};

/// Finds the command or the subcommand that these arguments name. For an unknown subcommand, that
/// is its command.
pub fn facts_of_args(args: &[Bytes]) -> Option<&'static CommandFacts> {
    match table::resolve(args.first()?, args.get(1).map(Bytes::as_ref)) {
        Ok(spec) | Err(Unknown::Subcommand(spec)) => Some(spec),
        Err(Unknown::Command) => None,
    }
}

/// The time for which the command with these arguments may block, if it blocks at all.
pub fn wait_of(args: &[Bytes]) -> Option<Duration> {
    facts_of_args(args).filter(|command| command.is_in(Category::Blocking))?;
    Call::parse(0, args).ok()?.timeout()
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
    /// The effect of the command that these arguments name, if it is known.
    pub fn of(args: &[Bytes]) -> Option<Self> {
        let command = facts_of_args(args)?;
        let runs_writing_script = command.has(Flags::RUNS_SCRIPT) && !command.has(Flags::READ_ONLY);
        if command.is_in(Category::Admin) || runs_writing_script {
            return Some(Self::Other);
        }
        if command.is_in(Category::Write) {
            let is_covered = !command.is_in(Category::Scripting) && wait_of(args).is_none();
            return Some(if is_covered { Self::Write } else { Self::Other });
        }
        Some(if command.has(Flags::PUBLISHES) { Self::Write } else { Self::Read })
    }
}
