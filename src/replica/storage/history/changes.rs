//! Describes what an entry does: its commands and their keys, but no value and no password.

use crate::fsm::Action;
use crate::request::{Command, Guard, Key, Verb};
use crate::types::hidden::functions;

/// The names under which the log holds commands that clients send by other names. Commands that
/// aren't listed keep their own.
const STORED_AS: [(&str, &str); 10] = [
    ("set", "setex psetex setnx getset mset msetnx msetex"),
    ("del", "unlink getdel delex delifeq"),
    ("expire", "pexpire expireat pexpireat persist getex"),
    ("incrby", "incr decr decrby"),
    ("rename", "renamenx move"),
    (SCRIPT, "eval evalsha fcall"),
    ("function", ""),
    ("acl", "setuser deluser"),
    ("config", ""),
    ("shards", ""),
];

/// The name by which all writes of scripts are found.
const SCRIPT: &str = "script";

/// The name of a write that stores functions.
const LOAD: &str = "function|load";

/// Returns the name that [`LoggedWrite::is_called`] needs for a command's name in lower case, if that is
/// another one, or if it stands for more than a command.
pub fn stored_name(typed: &str) -> Option<&'static str> {
    let has = |&&(stored, others): &&(&str, &str)| {
        stored == typed || others.split_whitespace().any(|other| other == typed)
    };
    STORED_AS.iter().find(has).map(|&(stored, _)| stored)
}

/// A write in an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedWrite {
    /// The name of its command, in lower case. That of a subcommand has a `|`.
    pub command: &'static str,
    /// The database that it changes, if that is one.
    pub db: Option<u8>,
    /// The keys that it names.
    pub keys: Vec<Key>,
    /// Whether it deletes all keys of that database, or of all.
    pub clears: bool,
    /// Whether a script has made it.
    pub is_scripted: bool,
}

impl LoggedWrite {
    fn without_keys(command: &'static str) -> Self {
        Self { command, db: None, keys: Vec::new(), clears: false, is_scripted: false }
    }

    /// Whether the change is found by this name. That of a container finds its subcommands.
    pub fn is_called(&self, stored_name: &str) -> bool {
        let container = self.command.split('|').next();
        self.command == stored_name
            || container == Some(stored_name)
            || (self.is_scripted && stored_name == SCRIPT)
    }
}

/// The writes in an action. The entries that nodes make for themselves have none.
pub fn changes_of(action: &Action) -> Vec<LoggedWrite> {
    let (batch, is_scripted) = match action {
        Action::Run { batch, .. } => (batch, false),
        Action::Scripted { batch, .. } => (batch, true),
        Action::Secure { .. } => return vec![LoggedWrite::without_keys("acl")],
        Action::Configure(_) => return vec![LoggedWrite::without_keys("config")],
        Action::Shard(_) => return vec![LoggedWrite::without_keys("shards")],
        Action::Tick
        | Action::OpenSession(_)
        | Action::SetWallOffset(_)
        | Action::UpdateMemory(_) => return Vec::new(),
    };

    // Clients release the replies of their sessions with such a batch, which never has an effect.
    if batch.guards.iter().any(|guard| guard.version == Guard::NO_SUCH_VERSION) {
        return Vec::new();
    }

    let steps = batch.commands.iter().flat_map(Command::steps);
    // Loading a library runs its Lua, but is no write of a script.
    let mark = |change: LoggedWrite| LoggedWrite {
        is_scripted: is_scripted && change.command != LOAD,
        ..change
    };
    steps.filter_map(change_of).map(mark).collect()
}

/// Describes a command without nested ones. Returns `None` for a read, and for a call that nodes make
/// for themselves. The caller sets `is_scripted`.
fn change_of(step: &Command) -> Option<LoggedWrite> {
    if !step.is_write() {
        return None;
    }

    let command = match step {
        Command::Clear { db: None } => "flushall",
        Command::Clear { db: Some(_) } => "flushdb",
        Command::Delete(_) => "del",
        Command::Increment { .. } => "incrby",
        Command::IncrementFloat { .. } => "incrbyfloat",
        Command::SetRange { .. } => "setrange",
        Command::Many(many) => match many.verb() {
            Verb::Set => "set",
            Verb::Delete => "del",
            Verb::Get | Verb::Exists => return None,
        },
        Command::Call(call) if functions::is_load(call) => LOAD,
        Command::Call(call) if call.is_internal() => return None,
        _ => step.name(),
    };

    let mut keys = Vec::new();
    match step {
        Command::Call(call) => keys.extend(call.named_keys().iter().map(|(key, _)| key.clone())),
        Command::Many(many) => {
            for single in Command::all_of(many) {
                single.each_key(&mut |key| keys.push(key.clone()));
            }
        }
        _ => step.each_key(&mut |key| keys.push(key.clone())),
    }

    let db = keys.first().map(|key| key.db).or(step.database());
    let clears = matches!(step, Command::Clear { .. });
    Some(LoggedWrite { command, db, keys, clears, is_scripted: false })
}
