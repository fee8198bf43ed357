//! MONITOR: a line for each command that a client of this node sends.
//!
//! A line may show a command from after the end of the monitor's login, which a follower doesn't know
//! yet. So lines wait until the node has caught up, as a linearizable read does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use crate::protocol::node_context::{MAX_MONITORS, NodeContext};
use crate::request::{Batch, Command};

/// A monitor is closed if more bytes wait here. Once pushed, they have the limit of all pushes.
const MAX_WAITING_BYTES: usize = 32 << 20;

/// A line shows about this many bytes of a command. Quoting a large value would hold up the node.
const SHOWN_BYTES: usize = 16 << 10;

/// The lines of a monitor that aren't pushed yet.
#[derive(Default)]
struct Lines {
    /// The lines for which the node is catching up.
    waiting: Vec<u8>,
    /// The lines that have come since.
    new: Vec<u8>,
    /// Whether the node is still catching up.
    awaits_catch_up: bool,
}

impl Lines {
    fn are_too_many(&self) -> bool {
        self.waiting.len() + self.new.len() > MAX_WAITING_BYTES
    }
}

/// What the front end has to do for a monitor.
pub enum MonitorStep {
    /// It sends these lines.
    Push(Vec<u8>),
    /// It lets the node catch up.
    CatchUp,
    /// It closes the connection, because too many lines wait.
    Close,
}

/// The lines of each monitor, by its connection.
#[derive(Default)]
pub struct Monitors(BTreeMap<u64, Lines>);

impl Monitors {
    #[inline]
    pub fn are_any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Adds a monitor if there is room, or removes it. Returns whether it is one now.
    pub fn set(&mut self, id: u64, is_wanted: bool) -> bool {
        if !is_wanted {
            self.0.remove(&id);
        } else if self.0.len() < MAX_MONITORS {
            self.0.entry(id).or_default();
        }
        self.0.contains_key(&id)
    }

    /// Adds the line of a command for all monitors, and returns the number of added bytes.
    pub fn show(
        &mut self,
        db: u8,
        from: SocketAddr,
        args: &mut dyn Iterator<Item = &[u8]>,
    ) -> usize {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let seconds = now.as_secs();
        let micros = now.subsec_micros();
        let mut line = format!("+{seconds}.{micros:06} [{db} {from}]").into_bytes();
        for arg in args {
            let room = SHOWN_BYTES.saturating_sub(line.len());
            quote(&arg[..arg.len().min(room)], &mut line);
            if arg.len() >= room {
                quote(b"(truncated)", &mut line);
                break;
            }
        }
        line.extend(b"\r\n");

        for lines in self.0.values_mut().filter(|lines| !lines.are_too_many()) {
            lines.new.extend(&line);
        }
        line.len() * self.0.len()
    }

    /// Notes that the catch-up of a connection has ended.
    pub fn note_caught_up(&mut self, id: u64) {
        if let Some(lines) = self.0.get_mut(&id) {
            lines.awaits_catch_up = false;
        }
    }

    /// Whether [`Self::take_steps`] would find new lines.
    pub fn have_new_lines(&self) -> bool {
        self.0.values().any(|lines| !lines.new.is_empty() && !lines.awaits_catch_up)
    }

    /// Takes the lines that may be sent, given whether the node has applied all committed entries.
    pub fn take_steps(&mut self, is_caught_up: bool) -> Vec<(u64, MonitorStep)> {
        let mut steps = Vec::new();
        for (&id, lines) in &mut self.0 {
            if lines.are_too_many() {
                steps.push((id, MonitorStep::Close));
                continue;
            }
            if lines.awaits_catch_up {
                continue;
            }

            // The catch-up for the waiting lines is over. Newer lines need one of their own.
            let mut due = std::mem::take(&mut lines.waiting);
            if is_caught_up {
                due.extend(std::mem::take(&mut lines.new));
            } else if !lines.new.is_empty() {
                lines.waiting = std::mem::take(&mut lines.new);
                lines.awaits_catch_up = true;
                steps.push((id, MonitorStep::CatchUp));
            }
            if !due.is_empty() {
                steps.push((id, MonitorStep::Push(due)));
            }
        }
        steps
    }
}

/// Shows the names, keys and values of commands that didn't arrive as a list of arguments.
#[cold]
pub fn show_batch(batch: &Batch, node: &mut dyn NodeContext) {
    for command in batch.commands.iter().flat_map(Command::steps) {
        if let Command::Call(call) = command {
            node.show_to_monitors(call.db(), &mut call.args().from(0));
            continue;
        }

        let mut db = command.database();
        let mut args = vec![command.name().as_bytes()];
        command.each_key(&mut |key| {
            db.get_or_insert(key.db);
            args.push(&key.name);
        });
        command.each_value(&mut |value| args.push(value));
        node.show_to_monitors(db.unwrap_or(0), &mut args.into_iter());
    }
}

/// Appends a space, and an argument with the quotes and escapes of Redis.
fn quote(arg: &[u8], line: &mut Vec<u8>) {
    line.extend(b" \"");
    for &byte in arg {
        match byte {
            b'\'' => line.push(byte),
            7 => line.extend(b"\\a"),
            8 => line.extend(b"\\b"),
            _ => line.extend(byte.escape_ascii()),
        }
    }
    line.push(b'"');
}
