//! Batches of commands, and their limits in each cluster format.

use super::command::{self, Command, Key};
use super::many::Many;
use crate::types::Flags;
use crate::util::format::{Format, Stored};

#[cfg(doc)]
use super::Reply;

/// Requires that a key hasn't changed since its version was read. WATCH uses this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guard {
    /// The key to check.
    pub key: Key,
    /// The expected version, or 0 if the key has to be absent.
    pub version: u64,
}

impl Guard {
    /// A version that no key ever has.
    pub(crate) const NO_SUCH_VERSION: u64 = u64::MAX;
}

/// The router keeps this many watched keys of a connection, or as many as its last WATCH has read. If
/// the connection watches more, its WATCH ends with [`Command::Exists`], and the router keeps all.
pub(crate) const USUAL_WATCHED_KEYS: usize = 1000;

/// The keys of a command are packed into one list if its batch would have more
/// [parts](Batch::parts) than this.
pub const UNPACKED_PARTS: usize = 10_000;

/// The maximum number of parts of a batch. The leader estimates and encodes a batch within one turn,
/// which takes about a microsecond for each part.
///
/// Only the node that admits a batch checks it. Every node applies an entry with up to 2²⁰ commands.
pub const MAX_PARTS: usize = 110_000;

/// The maximum size of the answers to a batch with writes. The reply to any batch that stays within
/// it can be sent between nodes, and to a client of RESP. A part of the log's format.
pub fn max_answer_bytes(format: Format) -> usize {
    if format.has(Stored::LargeBatches) { 128 << 20 } else { 64 << 20 }
}

/// Commands that are executed together, without other commands in between.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// If one of them fails, no command is executed and the reply is [`Reply::GuardFailed`].
    pub guards: Vec<Guard>,
    /// Executed in order. Each command sees the effects of the earlier ones.
    pub commands: Vec<Command>,
}

impl Batch {
    /// A batch of one command, without guards.
    pub fn of(command: Command) -> Self {
        Self::all(vec![command])
    }

    /// A batch of these commands, without guards.
    pub fn all(commands: Vec<Command>) -> Self {
        Self { guards: Vec::new(), commands }
    }

    /// Roughly how many bytes the batch needs in memory.
    pub fn size_bytes(&self) -> usize {
        let guards = self.guards.iter().map(|guard| command::FIXED_BYTES + guard.key.name.len());
        guards.chain(self.commands.iter().map(Command::size_bytes)).sum()
    }

    /// Roughly how many keys the batch looks up.
    pub fn work(&self) -> usize {
        self.guards.len() + self.commands.iter().map(Command::work).sum::<usize>()
    }

    /// The cluster format that the batch needs; [`Format::OLDEST`] if every cluster runs it.
    pub fn format(&self) -> Format {
        self.commands.iter().map(Command::format).fold(Format::OLDEST, Format::max)
    }

    /// The number of guards and commands, with the [parts](Command::parts) of each.
    pub fn parts(&self) -> usize {
        self.guards.len() + self.commands.iter().map(Command::parts).sum::<usize>()
    }

    /// The command on many keys, if the batch is one.
    pub fn many(&self) -> Option<&Many> {
        match &self.commands[..] {
            [Command::Many(many)] if self.guards.is_empty() => Some(many),
            _ => None,
        }
    }

    /// Whether a command needs Lua.
    pub(crate) fn has_script(&self) -> bool {
        self.commands
            .iter()
            .any(|command| matches!(command, Command::Call(call) if call.is_script()))
    }

    /// Whether the batch certainly changes no key. A read-only script may go through the log all the
    /// same.
    pub(crate) fn only_reads(&self) -> bool {
        self.commands.iter().all(|command| match command {
            Command::Call(call) if call.definition().has(Flags::READ_ONLY) => true,
            _ => !command.is_write(),
        })
    }

    /// Whether the batch has to go through the log. Guards alone don't make it a write.
    pub fn is_write(&self) -> bool {
        self.commands.iter().any(Command::is_write)
    }
}
