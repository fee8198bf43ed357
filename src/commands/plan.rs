//! A command in the table, one invocation of it, and the plan that executes the invocation.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;

use super::context::limits::Limits;
use super::context::node_context::NodeContext;
use super::reply::shape::{NO_VALID_REPLY, ReplyShape};
use super::reply::writer::{Dialect, ReplyWriter};
use super::state::{BeforeExec, ClientState, Exec};
use crate::acl::Denial;
use crate::request::call::pubsub::{Changes, request_for};
use crate::request::client_command::ClientCommand;
use crate::request::syntax::{CommandError, SYNTAX};
use crate::request::{
    Answer, Batch, Call, Category, Command, Consistency, DATABASES, Key, Many, MemoryLimit,
    Request, Status, UNPACKED_PARTS, Value, Verb, spare,
};
use crate::types::{Args, CommandFacts, Definition, Flags};

/// The function that plans a command.
pub type Planner = fn(&mut Invocation<'_>) -> PlanResult;

/// Checks whether the reply of a command can be made of these answers, or returns the error of a limit.
pub type AnswerLimit = fn(&[Answer]) -> Result<(), &'static str>;

/// The spec of a command or a subcommand, as the table has it.
#[derive(Clone, Copy)]
pub struct Spec {
    pub facts: CommandFacts,
    pub planner: Planner,
    /// The definition, if the command is a call.
    pub call: Option<&'static Definition>,
    /// The verb, if all arguments are keys, or keys with their values. There may be a million then.
    pub verb: Option<Verb>,
    /// The commands that a transaction executes for this one, if it has [`Flags::AT_EXEC`].
    pub at_exec: fn(&Invocation<'_>) -> Vec<Command>,
    /// Checks the limits of such a command while it is queued, because it runs too late to cancel
    /// its transaction.
    pub check_limits: fn(&Invocation<'_>) -> Result<(), CommandError>,
    /// The limit that a read can hit only when its reply is built.
    pub answer_limit: Option<AnswerLimit>,
    /// The reply in a script, if it differs from the reply to a client.
    pub in_script: Option<fn(&ShownToScript, &Args) -> Value>,
    pub subcommands: &'static [Spec],
}

impl Deref for Spec {
    type Target = CommandFacts;

    fn deref(&self) -> &CommandFacts {
        &self.facts
    }
}

impl Spec {
    pub const fn new(facts: CommandFacts, planner: Planner) -> Self {
        Self {
            facts,
            planner,
            call: None,
            verb: None,
            at_exec: |_| Vec::new(),
            check_limits: |_| Ok(()),
            answer_limit: None,
            in_script: None,
            subcommands: &[],
        }
    }
}

/// How the node executes a command and makes its reply.
pub enum Plan {
    /// The command is done, and this is its encoded reply.
    Reply(Bytes),
    /// The command is done, and this encoded reply is sent after a delay.
    DelayedReply(Duration, Bytes),
    /// The state machine executes these commands, and the shape builds a reply from their answers.
    Execute(Vec<Command>, ReplyShape),
    /// The command needs another kind of request, or several requests.
    Request(PlanStep),
    /// The command's authorisation is pending. It had no effect, and is planned again later.
    Pending,
}

/// What to do with the reply to a request.
pub enum Continuation {
    /// The shape builds the command's reply from the state machine's answers.
    Write(ReplyShape),
    /// The function continues a command of several requests. It holds this many bytes meanwhile.
    Then(usize, Box<Resume>),
    /// WATCH stores the versions of these keys.
    Watch(Vec<Key>),
    /// EXEC asks about the use of keys before it sends its transaction.
    BeforeExec(Box<BeforeExec>),
    /// EXEC writes the replies of all commands.
    Exec(Box<Exec>),
    /// EXEC continues after the disks were counted for WAIT or WAITAOF.
    ExecAfterWait(Box<Exec>),
    /// EXEC continues after the change of the cluster's settings that its commands ask for.
    ExecAfterConfigure(Box<Exec>),
    /// CONFIG SET and SENTINEL FAILOVER change this node, once the cluster has done its part.
    Configure(Box<Configure>),
    /// INFO needs the node's status, and then the number of keys.
    Info(Box<WriteInfo>, Option<Box<Status>>),
    /// TIME, ROLE and LEADER need only the node's status, from which this function builds the
    /// reply.
    Status(WriteStatus),
    /// The router changes the connection's subscriptions.
    Confirm(Box<Confirmation>),
    /// The other nodes execute a command about clients.
    OtherNodes(Box<ExecutedHere>),
}

/// A command about clients that this node has executed, and the other nodes haven't yet.
pub struct ExecutedHere {
    pub command: ClientCommand,
    /// The number of clients that this node has closed or unblocked.
    pub count: u64,
    /// Writes the reply, given that number for all nodes.
    pub write: fn(u64, &mut ReplyWriter<'_>),
}

/// What a script learns about the time and about the leader that runs it.
pub struct ShownToScript {
    /// The time in microseconds since 1970. It stands still while the script runs.
    pub unix_us: u64,
    pub node: u128,
    pub run: u64,
    /// The memory of the leader's applied keys, and its limit.
    pub used_bytes: u64,
    pub limit: MemoryLimit,
}

/// A finished reply that waits until the router has changed subscriptions.
pub struct Confirmation {
    pub reply: Bytes,
    pub changes: Changes,
    /// The dialect in which the client expects messages until then.
    pub dialect: Dialect,
    /// Whether the reply is that to EXEC, whose other commands have taken effect already.
    pub is_of_exec: bool,
}

impl Confirmation {
    pub fn new(reply: Bytes, changes: Changes, dialect: Dialect) -> Self {
        Self { reply, changes, dialect, is_of_exec: false }
    }

    pub fn step(self) -> PlanStep {
        (request_for(&self.changes), Continuation::Confirm(Box::new(self)))
    }
}

/// A request, and what to do with its reply.
pub type PlanStep = (Request, Continuation);

/// Writes the reply of a command from the answers to its last request, or returns the next step.
type Resume = dyn FnOnce(&[Answer], &mut ReplyWriter<'_>) -> Option<PlanStep> + Send;

type Configure = dyn FnOnce(&mut dyn NodeContext) + Send;

pub type WriteStatus = fn(&Status, &dyn NodeContext, &mut ReplyWriter<'_>);

type WriteInfo = dyn Fn(&Status, &[Answer], &dyn NodeContext, &mut ReplyWriter<'_>) + Send;

pub type PlanResult = Result<Plan, CommandError>;

/// A command with its arguments, and the connection that sent it. It derefs to the arguments.
pub struct Invocation<'a> {
    pub spec: &'static Spec,
    pub args: &'a Args,
    /// The arguments as one command for database 0, if the parser has packed them.
    pub packed: Option<&'a Many>,
    pub state: &'a mut ClientState,
    /// The node that serves the connection.
    pub node: &'a mut dyn NodeContext,
    pub limits: &'a Limits,
}

impl Deref for Invocation<'_> {
    type Target = Args;

    fn deref(&self) -> &Args {
        self.args
    }
}

impl Invocation<'_> {
    /// Plans the command.
    #[inline]
    pub fn plan(&mut self) -> PlanResult {
        let plan = (self.spec.planner)(self);
        // These commands can change what CLIENT LIST shows of the connection.
        if self.spec.has(Flags::LOCAL)
            && (self.spec.is_in(Category::Connection) || self.spec.is_in(Category::Transaction))
        {
            self.state.publish_description(self.node);
        }
        plan
    }

    /// Limits the number of arguments of a command that does a lot of work for each argument.
    pub fn check_arg_limit(&self) -> Result<(), CommandError> {
        const MAX_ARGS: usize = 128;
        if self.len() <= MAX_ARGS { Ok(()) } else { Err(SYNTAX) }
    }

    /// Returns argument `i` as a key of the selected database.
    #[inline(always)]
    pub fn key(&self, i: usize) -> Key {
        Key { db: self.state.settings.db, name: self.bytes(i) }
    }

    /// Parses argument `i` as the number of a database.
    pub fn db(&self, i: usize) -> Result<u8, CommandError> {
        let db = u8::try_from(self.integer(i)?).ok().filter(|&db| db < DATABASES);
        Ok(db.ok_or("ERR DB index is out of range")?)
    }

    /// Plans a command such as MGET, EXISTS, DEL or MSET, which does the same to each of its keys.
    /// The `verb` of its declaration says what.
    pub fn for_each_key(&self) -> PlanResult {
        let verb = self.spec.verb.expect("the row has a verb");
        let args_per_key = verb.words_per_key();
        let count = (self.len() - 1) / args_per_key;
        let queued =
            self.state.transaction.as_ref().map_or(0, |transaction| transaction.commands.len());
        // Usually each key becomes a command of the batch. If the batch would then have too many
        // parts, all keys are packed into one `Command::Many`.
        let is_packed = count > 1 && queued + count > UNPACKED_PARTS;

        let commands = if is_packed {
            let db = self.state.settings.db;
            let args = self.from(1);
            let many = match self.packed {
                Some(many) => many.in_db(db),
                // The parser packs only long commands, and no inline ones.
                None => Many::new(verb, db, args).map_err(|_| SYNTAX)?,
            };
            vec![Command::Many(many)]
        } else {
            let command = |i| match verb {
                Verb::Get => Command::Get(self.key(i)),
                Verb::Exists => Command::Exists(self.key(i)),
                Verb::Delete => Command::Delete(self.key(i)),
                Verb::Set => Command::set(self.key(i), self.bytes(i + 1)),
            };
            (1..self.len()).step_by(args_per_key).map(command).collect()
        };

        let shape = match verb {
            Verb::Get if is_packed => ReplyShape::of(|answer, out| match answer {
                Answer::Nested(Some(items)) => {
                    ReplyShape::Bulks(items.len()).write("mget", &mut items.iter(), out);
                }
                _ => out.error(NO_VALID_REPLY),
            }),
            Verb::Get => ReplyShape::Bulks(count),
            Verb::Exists | Verb::Delete => ReplyShape::Sum(commands.len()),
            Verb::Set => ReplyShape::AllOk(commands.len()),
        };
        Ok(Plan::Execute(commands, shape))
    }

    /// Wraps all arguments in one command, which the state machine parses.
    pub fn as_command(&self) -> Result<Command, CommandError> {
        let definition = self.spec.call.expect("the command is a call");
        let resp3 = self.state.dialect.has_resp3_shapes();
        // A waiter, the source of a script and a queued command outlive their turn, so they don't
        // share the input.
        let is_kept = definition.blocking.is_some()
            || definition.script().is_some()
            || self.state.is_in_transaction();
        let args = if is_kept { self.compact() } else { self.args.clone() };
        Call::of(definition, self.state.settings.db, resp3, args).map(Command::Call)
    }

    /// Returns a plan whose reply is written by `write`.
    pub fn reply(&self, write: impl FnOnce(&mut ReplyWriter<'_>)) -> PlanResult {
        Ok(Plan::Reply(self.state.dialect.encode(write)))
    }

    pub fn ok(&self) -> PlanResult {
        Ok(Plan::Reply(self.state.dialect.ok()))
    }
}

/// Returns the plan of a command that is a single command of the state machine.
pub fn execute(command: Command, shape: ReplyShape) -> PlanResult {
    let mut commands = spare::commands();
    commands.push(command);
    Ok(Plan::Execute(commands, shape))
}

impl From<Denial> for CommandError {
    fn from(denial: Denial) -> Self {
        denial.kind().with_word(&denial.to_string()).into()
    }
}

/// Ends a command whose answers don't match its request.
pub fn mismatch(out: &mut ReplyWriter<'_>) -> Option<PlanStep> {
    out.error(NO_VALID_REPLY);
    None
}

/// Returns a request that executes these commands as a batch, without guards.
pub fn batch_request(commands: Vec<Command>, consistency: Consistency) -> Request {
    Request::Run { batch: Batch::all(commands), consistency, session: None }
}
