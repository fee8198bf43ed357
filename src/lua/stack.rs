//! Runs a batch with scripts on a stack of its own, so that it can pause while the node takes turns.
//!
//! The stack lives as long as its Lua state. It suspends for each command, and when its time in this
//! turn is over. It is never dropped while Lua has frames on it.

#![expect(unsafe_code, reason = "a run keeps a pointer to the yielder of its coroutine")]

use std::cell::{Cell, RefCell};
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, Yielder};

use super::clock::ScriptClock;
use super::host::Stop;
use super::read_keys::ReadKeys;
use super::{Engine, calls};
use crate::acl::{AuthContext, Calls, Denial, DisabledCommands, Users};
use crate::request::{Answer, Batch, Command, Declaration, MemoryLimit, Reply};
use crate::types::hidden::scripts;

const STACK_BYTES: usize = 8 << 20;

/// The maximum size of the reply to a batch.
const MAX_REPLY_BYTES: usize = 31 << 20;

/// The setting with which a node runs scripts.
#[derive(Debug, Clone, Copy)]
pub struct Interpreter {
    clock: Option<fn() -> Duration>,
}

impl Interpreter {
    /// Takes a monotonic clock. Without one, each reading counts as a microsecond.
    pub fn new(clock: Option<fn() -> Duration>) -> Self {
        Self { clock }
    }
}

/// The room that the cluster has for more data when a batch begins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Room {
    #[default]
    Enough,
    /// Commands that add data are refused.
    NoMemory,
    /// The batch only reads, and the source of its script isn't stored.
    NoDisk,
}

/// The facts that stay the same while a batch runs.
pub struct Setting {
    pub users: Arc<Users>,
    pub disabled_commands: DisabledCommands,
    /// The client, and the commands of which its batch was made.
    pub auth: AuthContext,
    /// The stamp of the batch, by the wall clock.
    pub unix_ms: u64,
    pub clock: Rc<ScriptClock>,
    /// The ids of the leader's node and of its process instance.
    pub run: (u128, u64),
    /// The memory of the applied keys, and its limit.
    pub used_bytes: u64,
    pub limit: MemoryLimit,
    pub room: Room,
    /// The memory that Lua may take.
    pub memory_limit_bytes: usize,
    /// The version of the stored script sources, until a command of the batch may have changed them.
    pub sources_version: Cell<Option<u64>>,
    /// The name of a command that is to panic, in a test.
    pub planted_panic: Option<Bytes>,
}

/// The value with which the stack is resumed.
pub enum Resume {
    Begin(Vec<Command>, Box<Setting>),
    /// The result of a [`Need`]. After a pause, the reply means nothing.
    With(Result<Reply, Stop>),
}

/// The reason why the stack is suspended.
pub enum Need {
    /// The next turn, because the time of this one is over.
    Turn,
    /// The reply to these commands. The auth context says how their reads count.
    Reply(Batch, AuthContext),
    /// The next batch, because the last one has this result.
    Batch(Result<Vec<Answer>, Stop>),
}

/// The time that scripts have left in this turn.
#[derive(Debug, Default)]
pub struct Slice {
    clock: Option<fn() -> Duration>,
    read_at: Cell<Duration>,
    /// The time as of the last reading.
    pub left: Cell<Duration>,
}

impl Slice {
    /// Returns the time since the last reading.
    pub fn take_elapsed(&self) -> Duration {
        let now = self.clock.map_or(self.read_at.get() + Duration::from_micros(1), |read| read());
        let previous = self.read_at.replace(now);
        now.saturating_sub(previous)
    }

    /// Charges the time since the last reading, and returns whether none is left.
    pub fn is_over(&self) -> bool {
        self.left.update(|left| left.saturating_sub(self.take_elapsed()));
        self.left.get().is_zero()
    }
}

/// The node, as the code on the stack sees it during one batch.
pub struct RunningBatch {
    yielder: NonNull<Yielder<Resume, Need>>,
    slice: Rc<Slice>,
    pub setting: Setting,
    /// Present if the client may cache the reply.
    pub(super) read_keys: Option<RefCell<ReadKeys>>,
}

impl RunningBatch {
    fn suspend(&self, need: Need) -> Result<Reply, Stop> {
        // SAFETY: A run is owned only by the stack's function and by its engine, which is a local
        // of that function. The yielder is valid until the function returns.
        match unsafe { self.yielder.as_ref() }.suspend(need) {
            Resume::With(result) => result,
            Resume::Begin(..) => unreachable!("a batch begins after the last one has ended"),
        }
    }

    /// Executes commands on the speculative state. `calls` names the command of Redis that they
    /// stand for.
    pub fn execute(&self, batch: Batch, calls: Calls) -> Result<Reply, Stop> {
        if batch.commands.iter().any(may_change_sources) {
            self.setting.sources_version.set(None);
        }
        self.suspend(Need::Reply(batch, AuthContext { calls, ..self.setting.auth }))
    }

    /// Checks the caller's permissions for a command, and for the batch that was built from it.
    pub fn check(&self, command: &'static Declaration, batch: &Batch) -> Result<(), Denial> {
        let auth = AuthContext::new(self.setting.auth.login, Calls::One(command));
        auth.check_batch(&self.setting.users, batch)
    }

    /// A steady clock.
    pub fn clock(&self) -> Duration {
        self.slice.read_at.get()
    }

    pub fn has_real_clock(&self) -> bool {
        self.slice.clock.is_some()
    }

    /// Pauses if the time of this turn is over.
    pub fn tick(&self) -> Result<(), Stop> {
        if self.slice.is_over() { self.suspend(Need::Turn).map(drop) } else { Ok(()) }
    }
}

/// A stack with a Lua state.
pub struct Stack {
    coroutine: Coroutine<Resume, Need, ()>,
    pub slice: Rc<Slice>,
}

impl Stack {
    pub fn new(interpreter: Interpreter) -> Result<Self, Stop> {
        let memory = DefaultStack::new(STACK_BYTES)
            .map_err(|error| Stop(format!("ERR no memory for the stack of scripts: {error}")))?;
        let slice = Rc::new(Slice { clock: interpreter.clock, ..Slice::default() });

        let shared = slice.clone();
        let coroutine = Coroutine::with_stack(memory, move |yielder: &Yielder<_, _>, mut next| {
            let mut engine = Engine::default();
            while let Resume::Begin(commands, setting) = next {
                let wants_read_keys = setting.auth.wants_read_keys;
                let run = Rc::new(RunningBatch {
                    read_keys: wants_read_keys.then(|| ReadKeys::new(&commands).into()),
                    yielder: yielder.into(),
                    slice: shared.clone(),
                    setting: *setting,
                });
                let result = answer(&mut engine, commands, &run);
                next = yielder.suspend(Need::Batch(result));
            }
        });
        Ok(Self { coroutine, slice })
    }

    /// Goes on until the next need.
    pub fn resume(&mut self, with: Resume) -> Need {
        self.coroutine.resume(with).as_yield().expect("only a dropped stack ends")
    }

    /// Ends a batch that has begun.
    pub fn stop(&mut self) {
        while !matches!(self.resume(stopped()), Need::Batch(_)) {}
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        while !self.coroutine.done() {
            self.coroutine.resume(stopped());
        }
    }
}

fn may_change_sources(command: &Command) -> bool {
    matches!(command, Command::Call(call)
        if call.is_write() && call.definition().hidden == scripts::HIDDEN)
}

fn stopped() -> Resume {
    Resume::With(Err(Stop(String::new())))
}

fn reply_too_large() -> Stop {
    let limit = MAX_REPLY_BYTES >> 20;
    Stop(format!(
        "ERR the script's reply exceeds {limit} MiB, not applied: split its work into several calls"
    ))
}

fn answer(
    engine: &mut Engine,
    commands: Vec<Command>,
    run: &Rc<RunningBatch>,
) -> Result<Vec<Answer>, Stop> {
    let mut answers = Vec::with_capacity(commands.len());
    let mut bytes = 0;
    for (command, called) in commands.into_iter().zip(run.setting.auth.calls.of_each_command()) {
        let calls = called.map_or(Calls::Implied, Calls::One);
        let answer = match command {
            Command::Call(call) if call.is_script() => {
                Answer::Value(calls::run(engine, &call, run)?.packed())
            }
            command => match run.execute(Batch::of(command), calls)? {
                Reply::Answers(mut one) => one.swap_remove(0),
                _ => return Err(reply_too_large()),
            },
        };

        bytes += answer.size_bytes();
        if bytes > MAX_REPLY_BYTES {
            return Err(reply_too_large());
        }
        answers.push(answer);
        run.tick()?;
    }

    if let Some(read_keys) = &run.read_keys {
        answers.push(read_keys.borrow().report());
    }
    Ok(answers)
}
