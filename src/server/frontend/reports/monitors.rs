//! MONITOR: a line for each command that a client of this node sends.
//!
//! Any front end adds lines, and the front end of a monitor fetches them before each round.
//!
//! A line may show a command from after the end of the monitor's login, which a follower doesn't know
//! yet. So lines wait until the node has caught up, as a linearizable read does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;

use crate::protocol::node_context::{MAX_MONITORS, NodeContext};
use crate::replica::group::Input;
use crate::request::{Batch, Command};
use crate::server::frontend::net::sockets::Wake;
use crate::server::frontend::thread_state::Common;

/// A monitor is closed if more bytes wait here. Once fetched, they have the limit of all pushes.
const MAX_UNFETCHED_BYTES: usize = 32 << 20;

/// A line shows about this many bytes of a command. Quoting a large value would hold up the node.
const SHOWN_BYTES: usize = 16 << 10;

/// The lines of a monitor that aren't fetched yet.
struct Lines {
    /// The lines for which the node is catching up.
    waiting: Vec<u8>,
    /// The lines that have come since.
    new: Vec<u8>,
    /// Wakes the front end of the monitor.
    wake: Wake,
}

impl Lines {
    fn are_too_many(&self) -> bool {
        self.waiting.len() + self.new.len() > MAX_UNFETCHED_BYTES
    }
}

/// The monitors of a node.
#[derive(Default)]
pub struct Monitors {
    /// Whether there is any. This is all that a command reads while there is none.
    are_any: AtomicBool,
    /// The lines of each monitor, by its connection.
    lines: Mutex<BTreeMap<u64, Lines>>,
    /// The highest number of changes of the users that any front end has adopted.
    changes_of_users: AtomicU64,
}

impl Monitors {
    #[inline]
    pub fn are_any(&self) -> bool {
        self.are_any.load(Relaxed)
    }

    /// Adds a monitor if there is room, or removes it with `None`. Returns whether it is one now.
    pub fn set(&self, id: u64, wake: Option<&Wake>) -> bool {
        let mut lines = self.lines.lock();
        match wake {
            Some(_) if lines.len() == MAX_MONITORS => {}
            Some(wake) => {
                let empty = Lines { waiting: Vec::new(), new: Vec::new(), wake: wake.clone() };
                lines.entry(id).or_insert(empty);
            }
            None => _ = lines.remove(&id),
        }
        self.are_any.store(!lines.is_empty(), Relaxed);
        lines.contains_key(&id)
    }

    /// Adds the line of a command for all monitors, and returns the number of added bytes.
    pub fn show(&self, db: u8, from: SocketAddr, args: &mut dyn Iterator<Item = &[u8]>) -> usize {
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

        let mut all = self.lines.lock();
        for lines in all.values_mut().filter(|lines| !lines.are_too_many()) {
            if lines.new.is_empty() {
                (lines.wake)();
            }
            lines.new.extend(&line);
        }
        line.len() * all.len()
    }

    /// Notes that a front end has adopted this many changes of the users.
    pub fn note_users(&self, changes: u64) {
        self.changes_of_users.fetch_max(changes, Relaxed);
    }

    /// Pushes their lines to the monitors of one front end. If another front end has newer users, the
    /// lines wait, because they may show commands from after the end of a monitor's login. A
    /// monitor with too many unfetched lines is closed.
    pub fn fetch(&self, common: &mut Common, is_caught_up: impl Fn() -> bool) {
        if !self.are_any() {
            return;
        }
        let mut all = self.lines.lock();
        if common.logins.changes < self.changes_of_users.load(Relaxed) {
            return;
        }

        for (&id, lines) in all.iter_mut() {
            if lines.are_too_many() {
                common.kill(id);
                continue;
            }
            // The monitor may belong to another front end.
            let Some(client) = common.clients.get_mut(&id) else { continue };
            if client.awaits_catch_up {
                continue;
            }

            // The catch-up for the waiting lines is over. Newer lines need one of their own.
            let mut due = std::mem::take(&mut lines.waiting);
            if !lines.new.is_empty() {
                let is_current = is_caught_up();
                if is_current {
                    due.extend(std::mem::take(&mut lines.new));
                } else {
                    lines.waiting = std::mem::take(&mut lines.new);
                    client.awaits_catch_up = true;
                    common.inputs.push(Input::CatchUp { connection: id });
                }
            }
            if !due.is_empty() {
                common.push(id, due.into());
            }
        }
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
