//! The commands that have no reply yet, shortened as SLOWLOG shows them.
//!
//! All commands are in one buffer, so adding one costs a copy and no allocation. Keeping slices of
//! the arguments instead would keep whole input buffers in memory.

use crate::request::Category;
use crate::types::{Args, CommandFacts};

/// The maximum number of arguments that SLOWLOG shows, and of bytes per argument, as in Redis.
const MAX_ARGS: usize = 32;
const MAX_ARG_BYTES: usize = 128;

/// SLOWLOG shows this many commands of a transaction.
const SHOWN_OF_TRANSACTION: usize = 8;

/// An empty buffer keeps at most this much memory.
const MAX_IDLE_BYTES: usize = 4 << 10;

/// A queue of commands, the oldest first. Every command is added, but hardly any is ever shown. So
/// the arguments are stored in a compact form, and [`shown_args`] formats them.
///
/// ```text
/// command  | argument …
/// argument | number of omitted bytes u32 | length u8 | bytes … |
/// ```
#[derive(Debug, Default)]
pub struct PendingCommands {
    bytes: Vec<u8>,
    /// The offset of the oldest command. The bytes before it are unused.
    start: usize,
}

/// The size of a command in the buffer, in bytes.
pub type Length = u32;

impl PendingCommands {
    /// Adds a command and returns its size. The arguments that may be passwords are left out.
    pub fn push(&mut self, command: &CommandFacts, args: &Args) -> Length {
        let before = self.bytes.len();
        let public = command.shown_args.map_or(args.len(), |shown_args| shown_args(args));
        let fitting = if args.len() > MAX_ARGS { MAX_ARGS - 1 } else { args.len() };
        for i in 0..public.min(fitting) {
            self.push_arg(&args[i]);
        }

        if public < args.len() {
            self.push_arg(b"(redacted)");
        } else if fitting < args.len() {
            let more = format!("... ({} more arguments)", args.len() - fitting);
            self.push_arg(more.as_bytes());
        }
        (self.bytes.len() - before) as Length
    }

    /// Adds the first commands of a transaction to its EXEC, which has to be the newest command.
    /// Returns their size.
    pub fn push_transaction(&mut self, first: &FirstCommands) -> Length {
        let before = self.bytes.len();
        self.bytes.extend_from_slice(&first.bytes);
        if first.count > SHOWN_OF_TRANSACTION {
            let more = format!("... ({} more commands)", first.count - SHOWN_OF_TRANSACTION);
            self.push_arg(more.as_bytes());
        }
        (self.bytes.len() - before) as Length
    }

    /// Returns a single command in the form that [`shown_args`] reads.
    pub fn shown(command: &CommandFacts, args: &Args) -> Box<[u8]> {
        let mut single = Self::default();
        single.push(command, args);
        single.bytes.into()
    }

    /// Returns these arguments in the form that [`shown_args`] reads.
    pub fn of_args(args: &[&str]) -> Box<[u8]> {
        let mut single = Self::default();
        for arg in args {
            single.push_arg(arg.as_bytes());
        }
        single.bytes.into()
    }

    #[inline(always)]
    fn push_arg(&mut self, arg: &[u8]) {
        let (start, rest) = arg.split_at(arg.len().min(MAX_ARG_BYTES));
        self.bytes.extend_from_slice(&head_of_arg(start.len(), rest.len()));
        self.bytes.extend_from_slice(start);
    }

    /// Returns the oldest command, of this size, in the form that [`shown_args`] reads.
    pub fn first(&self, length: Length) -> &[u8] {
        &self.bytes[self.start..][..length as usize]
    }

    /// Removes the oldest command, which has this size.
    pub fn pop(&mut self, length: Length) {
        self.start += length as usize;
        // Moving the rest only when it is the smaller part keeps the cost per command constant.
        if self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        if self.bytes.is_empty() && self.bytes.capacity() > MAX_IDLE_BYTES {
            self.bytes = Vec::new();
        }
    }

    /// The memory in use, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// The first commands of a transaction. SLOWLOG shows each of them as one argument of EXEC.
#[derive(Debug, Default)]
pub struct FirstCommands {
    /// The arguments, in the form of [`PendingCommands`].
    bytes: Vec<u8>,
    /// The number of all commands of the transaction.
    count: usize,
}

impl FirstCommands {
    /// Adds a queued command. As for MONITOR, logins and the arguments of administrators are left out.
    pub fn push(&mut self, command: &CommandFacts, args: &Args) {
        self.count += 1;
        if self.count > SHOWN_OF_TRANSACTION {
            return;
        }

        let public = if command.is_in(Category::Admin) {
            command.name.split('|').count()
        } else {
            command.shown_args.map_or(args.len(), |shown_args| shown_args(args))
        };

        let mut text = [0; MAX_ARG_BYTES];
        let mut length = 0;
        let mut append = |bytes: &[u8]| {
            let room = text.get_mut(length..).unwrap_or_default();
            let fitting = room.len().min(bytes.len());
            room[..fitting].copy_from_slice(&bytes[..fitting]);
            length += bytes.len();
        };
        append(&args[0]);
        for i in 1..public {
            append(b" ");
            append(&args[i]);
        }
        if public < args.len() {
            append(b" (redacted)");
        }

        let shown = &text[..length.min(MAX_ARG_BYTES)];
        self.bytes.extend_from_slice(&head_of_arg(shown.len(), length - shown.len()));
        self.bytes.extend_from_slice(shown);
    }

    /// The memory in use, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }
}

/// Encodes the lengths of the stored and of the omitted part of an argument.
#[inline(always)]
fn head_of_arg(stored_bytes: usize, omitted_bytes: usize) -> [u8; 5] {
    let [a, b, c, d] = u32::try_from(omitted_bytes).unwrap_or(u32::MAX).to_le_bytes();
    [a, b, c, d, stored_bytes as u8]
}

/// Returns the arguments of a command as SLOWLOG shows them.
pub fn shown_args(mut command: &[u8]) -> Vec<Vec<u8>> {
    let mut args = Vec::new();
    while let [a, b, c, d, length, after @ ..] = command {
        let (arg, after) = after.split_at(usize::from(*length));
        args.push(match u32::from_le_bytes([*a, *b, *c, *d]) {
            0 => arg.to_vec(),
            more => [arg, format!("... ({more} more bytes)").as_bytes()].concat(),
        });
        command = after;
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    fn push(commands: &mut PendingCommands, line: &str) -> Length {
        let args = Args::of(line.trim_end().split(' ').map(str::as_bytes));
        commands.push(table::look_up(&args).unwrap(), &args)
    }

    #[test]
    fn commands_are_queued_in_order_and_shortened() {
        let mut recent = PendingCommands::default();
        let long = format!("SET k {}", "x".repeat(200));
        let many = format!("DEL {}", "k ".repeat(40));
        let lengths = ["GET k", &long, "SET  v", &many].map(|line| push(&mut recent, line));
        let mut first = |i: usize| {
            let args = shown_args(recent.first(lengths[i]));
            recent.pop(lengths[i]);
            args
        };

        assert_eq!(first(0), [&b"GET"[..], b"k"]);
        assert_eq!(first(1)[2], format!("{}... (72 more bytes)", "x".repeat(128)).as_bytes());
        assert_eq!(first(2), [&b"SET"[..], b"", b"v"]);
        let many = first(3);
        assert_eq!((many.len(), &many[31][..]), (32, &b"... (10 more arguments)"[..]));

        let lengths: Vec<_> = (0..1000).map(|_| push(&mut recent, &long)).collect();
        assert!(recent.size_bytes() > MAX_IDLE_BYTES);
        for length in lengths {
            recent.pop(length);
        }
        assert_eq!((recent.size_bytes(), recent.bytes.capacity()), (0, 0));
    }
}
