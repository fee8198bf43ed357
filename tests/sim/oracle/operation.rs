//! A request with its reply, and the positions in the committed log at which it may have taken effect.

use std::fmt;

use raftcache::request::{
    Answer, Batch, Call, Category, Command, DATABASES, ErrorKind, Key, Reply, Value,
};

use crate::resp::shown;

/// A place in the committed log: a command of an entry, or the state between two entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The number of steps up to here, including the entry of the command.
    pub steps: usize,
    /// The place of the command in its entry, which several requests may share. `usize::MAX` stands
    /// for the state after the entry.
    pub command: usize,
}

impl Position {
    /// The state after this many steps.
    pub fn after(steps: usize) -> Self {
        Self { steps, command: usize::MAX }
    }

    pub fn is_in_entry(self) -> bool {
        self.command != usize::MAX
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self.is_in_entry() {
            true => write!(out, "command {} of step {}", self.command, self.steps),
            false => write!(out, "the end of step {}", self.steps),
        }
    }
}

/// The moment of a call or of a return.
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment {
    /// The length of the committed log.
    pub steps: usize,
    /// The place among all calls and returns.
    pub order: u64,
    pub time_us: u64,
}

/// A connection to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// The number of the node's process, which no process of any shard shares.
    pub process: u64,
    pub number: u64,
}

/// The part that a request has in a transaction with WATCH.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    None,
    Watch,
    /// It is an EXEC that depends on each WATCH of its connection since the last such EXEC.
    WatchedExec,
}

/// What a client has learnt about its request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It has an answer for each command.
    Answers(Vec<Answer>),
    /// It has an answer for each command, as a client of Redis [sees](shown) it.
    Values(Vec<Value>),
    /// A WATCH has replied OK, which is right in every state.
    Watched,
    /// A key didn't have the version that a guard names.
    GuardFailed,
    /// A blocking command still waits, long after the last fault and the last write.
    Asleep,
    /// The reply was UNKNOWN.
    Unknown,
    /// There was no reply, or none that tells whether the request has had an effect.
    Lost,
    /// The request has had no effect.
    Refused,
}

impl Outcome {
    /// The outcome that a reply of a router stands for.
    pub fn of(reply: &Reply) -> Self {
        match reply {
            Reply::Answers(answers) => Self::Answers(answers.clone()),
            Reply::GuardFailed => Self::GuardFailed,
            Reply::Error(ErrorKind::Unknown, _) => Self::Unknown,
            _ => Self::Refused,
        }
    }

    /// Whether the reply has to be right at some position.
    pub fn is_checked(&self) -> bool {
        !matches!(self, Self::Unknown | Self::Lost | Self::Refused)
    }

    /// The answers as a client of Redis sees them; empty if there are none.
    pub fn values(&self) -> Vec<Value> {
        match self {
            Self::Answers(answers) => answers.iter().map(shown).collect(),
            Self::Values(values) => values.clone(),
            _ => Vec::new(),
        }
    }

    /// Whether the request may have been executed with these answers.
    pub fn agrees_with(&self, expected: &[Answer]) -> bool {
        match self {
            Self::Answers(answers) => {
                answers.len() == expected.len() && answers.iter().zip(expected).all(are_equal)
            }
            Self::Values(values) => values.iter().cloned().eq(expected.iter().map(shown)),
            Self::Asleep => expected.iter().all(|answer| shown(answer) == Value::Null),
            Self::Watched | Self::Unknown | Self::Lost => true,
            Self::GuardFailed | Self::Refused => false,
        }
    }
}

/// Whether two answers are equal. A node may have packed a value for its way to another node.
fn are_equal((left, right): (&Answer, &Answer)) -> bool {
    let are_values = matches!((left, right), (Answer::Value(_), Answer::Value(_)));
    left == right || (are_values && shown(left) == shown(right))
}

/// A request of a client, or with shards its part for one slot.
#[derive(Debug, Clone)]
pub struct Operation {
    pub connection: Connection,
    /// The slot of its keys; `None` without shards, and for data that only the first shard has.
    pub slot: Option<usize>,
    pub batch: Batch,
    pub role: Role,
    pub called: Moment,
    /// `None` if it has no reply.
    pub returned: Option<Moment>,
    pub outcome: Outcome,
}

impl Operation {
    /// The most steps that the log may have had when the request took effect.
    pub fn last_steps(&self) -> usize {
        let returned = self.returned.filter(|_| self.outcome.is_checked());
        returned.map_or(usize::MAX, |returned| returned.steps)
    }

    /// The keys that its commands name.
    pub fn keys(&self) -> Vec<&Key> {
        keys_of(&self.batch.commands)
    }

    pub fn has_script(&self) -> bool {
        self.batch.commands.iter().any(is_script)
    }

    /// Whether it is one command that may block.
    pub fn is_blocking(&self) -> bool {
        matches!(&self.batch.commands[..], [command] if may_block(command))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let Self { connection, batch, called, returned, outcome, .. } = self;
        let commands = Vec::from_iter(batch.commands.iter().map(text_of)).join("; ");
        let at = |moment: &Moment| format!("{} us, after step {}", moment.time_us, moment.steps);
        let returned = returned.as_ref().map_or("no time".to_owned(), at);

        writeln!(out, "{connection:?}, with the guards {:?}", batch.guards)?;
        writeln!(out, "  sent at {}: {commands:.1000}", at(called))?;
        write!(out, "  answered at {returned}: {:.1000}", format!("{outcome:?}"))
    }
}

/// A short text for a command. The debug format of a call would show its whole declaration.
fn text_of(command: &Command) -> String {
    match command {
        Command::Call(call) => texts_of(call).join(" "),
        command => format!("{command:?}"),
    }
}

/// The name and the arguments of a call.
pub fn texts_of(call: &Call) -> Vec<String> {
    call.arguments().map(|argument| String::from_utf8_lossy(argument).into_owned()).collect()
}

/// The keys that commands name, without the hidden ones in which nodes keep their own data.
pub fn keys_of(commands: &[Command]) -> Vec<&Key> {
    let mut keys = Vec::new();
    for command in commands {
        command.each_key(&mut |key| keys.push(key));
    }
    keys.retain(|key| key.db < DATABASES);
    keys
}

pub fn is_script(command: &Command) -> bool {
    matches!(command, Command::Call(call) if call.is_script())
}

pub fn may_block(command: &Command) -> bool {
    matches!(command, Command::Call(call) if call.declaration().is_in(Category::Blocking))
}
