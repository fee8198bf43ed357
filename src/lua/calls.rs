//! The commands that a script calls. They are planned like those of a client, and run on the
//! leader's speculative state.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;

use super::convert::scalar_in;
use super::host::{Host, Mode, Oom, Stop};
use super::stack::{Room, RunningBatch};
use super::{Engine, SHORT_REPLY_BYTES};
use crate::acl::{Calls, Denial};
use crate::commands::context::limits::Limits;
use crate::commands::context::node_context::NoNode;
use crate::commands::plan::{
    Continuation, Invocation, Plan, PlanResult, ShownToScript, Spec, batch_request,
};
use crate::commands::reply::shape::write_error;
use crate::commands::reply::writer::{Dialect, ReplyWriter, value_of};
use crate::commands::state::ClientState;
use crate::commands::{permissions, table};
use crate::request::syntax::{CommandError, OUT_OF_MEMORY};
use crate::request::{Answer, Batch, Call, Category, Command, Consistency, Reply, Request, Value};
use crate::types::base::limit_errors::{self, REPLY_TOO_LARGE};
use crate::types::{Args, Flags};

const READ_ONLY: &str = "ERR Write commands are not allowed from read-only scripts.";
const UNKNOWN_COMMAND: &str = "ERR Unknown Redis command called from script";

/// Runs a client's command that needs Lua, such as EVAL, FCALL or SCRIPT LOAD. The commands of the
/// script run on a virtual connection, which begins in the client's database.
pub fn run(engine: &mut Engine, call: &Call, run: &Rc<RunningBatch>) -> Result<Value, Stop> {
    let setting = &run.setting;
    let (node, run_number) = setting.run;
    let shown = ShownToScript {
        unix_us: setting.clock.next_us(setting.unix_ms),
        node,
        run: run_number,
        used_bytes: setting.used_bytes,
        limit: setting.limit,
    };

    // Each script has a time of its own.
    let seed = shown.unix_us;
    let client_id = 0;
    let mut state = ClientState::new(client_id, seed);
    state.settings.db = call.db();
    state.dialect = Dialect::Tokens;
    let caller = Rc::new(ScriptConnection {
        run: run.clone(),
        state: RefCell::new(state),
        shown,
        has_written: Cell::new(false),
    });

    // KEYS in a transaction runs like a script of one command, without the interpreter.
    if call.lists_keys() {
        let mode = Mode { resp3: false, may_write: false, oom: Oom::Refuse };
        return caller.call(Args::of([b"keys", &call.args()[1]].into_iter()), mode);
    }

    engine.run(call, &(caller as Rc<dyn Host>))
}

/// The virtual connection on which a script runs its commands.
struct ScriptConnection {
    run: Rc<RunningBatch>,
    state: RefCell<ClientState>,
    shown: ShownToScript,
    has_written: Cell<bool>,
}

fn error(error: impl Into<CommandError>) -> Result<Value, Stop> {
    stop_at_limit(Value::Error(error.into().0.into_owned()))
}

/// Passes the reply of a command on to the script, unless it is the error of one of our limits. Then
/// the script stops without effect, because `pcall` would let it continue.
fn stop_at_limit(reply: Value) -> Result<Value, Stop> {
    match reply {
        Value::Error(error) if limit_errors::is_limit(&error) => {
            Err(Stop(format!("{error}; the script was not applied")))
        }
        reply => Ok(reply),
    }
}

fn denied(denial: &Denial) -> Value {
    Value::Error(format!("ERR ACL failure in script: {denial}"))
}

fn look_up(args: &Args) -> Result<&'static Spec, &'static str> {
    match table::resolve(&args[0], args.get(1)) {
        Ok(spec) if spec.fits(args.len()) => Ok(spec),
        Ok(_) => Err("ERR Wrong number of args calling Redis command from script"),
        Err(_) => Err(UNKNOWN_COMMAND),
    }
}

impl ScriptConnection {
    /// Checks whether the script's client has the permissions for a command.
    fn check_permissions(&self, spec: &Spec, args: &Args) -> Result<(), Denial> {
        let users = &self.run.setting.users;
        if users.is_initial() {
            return Ok(());
        }
        permissions::check(users.user_of(self.run.setting.auth.login)?, spec, args, None)
    }

    fn plan(&self, spec: &'static Spec, args: &Args) -> PlanResult {
        let state = &mut *self.state.borrow_mut();
        let node = &mut NoNode::default();
        let limits = &Limits::default();
        (spec.planner)(&mut Invocation { spec, args, packed: None, state, node, limits })
    }

    /// Runs a batch on the speculative state. Its permissions are checked in the same way as the
    /// group checks those of a client's batch.
    fn submit(&self, spec: &'static Spec, batch: Batch) -> Result<Result<Reply, Value>, Stop> {
        match self.run.check(&spec.facts.declaration, &batch) {
            Ok(()) if batch.commands.is_empty() => Ok(Ok(Reply::Answers(Vec::new()))),
            Ok(()) => self.run.execute(batch, Calls::One(&spec.facts.declaration)).map(Ok),
            Err(denial) => Ok(Err(denied(&denial))),
        }
    }

    fn execute_call(&self, call: Call) -> Result<Value, Stop> {
        if let Some(read_keys) = &self.run.read_keys
            && call.reads_other_keys()
        {
            read_keys.borrow_mut().add_unnamed();
        }

        let calls = Calls::One(call.declaration());
        self.run.execute(Batch::of(Command::Call(call)), calls).and_then(only_value)
    }

    /// Runs the batches of a planned command one after the other, and returns its reply. The answers
    /// to each batch either complete the reply, or determine the next batch.
    fn execute(&self, spec: &'static Spec, plan: PlanResult) -> Result<Value, Stop> {
        let mut next_request = match plan {
            Err(error) => {
                return stop_at_limit(value_of(Dialect::Tokens.encode(|out| out.error(&error.0))));
            }
            Ok(Plan::Reply(tokens)) => return Ok(value_of(tokens)),
            Ok(Plan::Execute(commands, format)) => {
                Some((batch_request(commands, Consistency::Stale), Continuation::Write(format)))
            }
            Ok(Plan::Request(next_request)) => Some(next_request),
            Ok(Plan::DelayedReply(..) | Plan::Pending) => None,
        };

        let mut tokens = BytesMut::with_capacity(SHORT_REPLY_BYTES);
        let out = &mut ReplyWriter { bytes: &mut tokens, dialect: Dialect::Tokens };
        while let Some((Request::Run { batch, .. }, continuation)) = next_request.take() {
            match (self.submit(spec, batch)?, continuation) {
                (Err(denial), _) => return Ok(denial),
                (Ok(Reply::Answers(answers)), Continuation::Write(format)) => {
                    format.write(spec.name, &mut answers.iter(), out);
                }
                (Ok(Reply::Answers(answers)), Continuation::Then(_, resume)) => {
                    next_request = resume(&answers, out);
                }
                // A batch without guards fails as a whole only if its answers are too large.
                (Ok(Reply::Error(..)), _) => return error(REPLY_TOO_LARGE),
                (Ok(reply), _) => write_error(&reply, out),
            }
        }
        stop_at_limit(scalar_in(&tokens).unwrap_or_else(|| value_of(tokens.freeze())))
    }

    /// Whether a command is refused, because it needs memory and there is none.
    fn lacks_memory(&self, spec: &Spec, mode: Mode) -> bool {
        // A command such as LMOVE helps to empty a full cache.
        let uses_reserve = spec.call.is_some_and(|call| call.uses_reserve);
        let needs_memory = spec.has(Flags::GROWS) && !uses_reserve;
        needs_memory && self.is_full() && mode.oom == Oom::Refuse && !self.has_written.get()
    }
}

/// Takes the value out of the reply to one call.
fn only_value(reply: Reply) -> Result<Value, Stop> {
    if let Reply::Answers(mut answers) = reply
        && let Some(Answer::Value(value)) = answers.pop()
    {
        return stop_at_limit(value);
    }
    error(REPLY_TOO_LARGE)
}

impl Host for ScriptConnection {
    fn call(&self, args: Args, mode: Mode) -> Result<Value, Stop> {
        let spec = match look_up(&args) {
            Ok(spec) => spec,
            Err(text) => return error(text),
        };
        debug_assert!(
            self.run.setting.planted_panic.as_deref() != Some(&args[0]),
            "a test has planted a panic in this command"
        );

        if self.run.setting.disabled_commands.has(&spec.facts.declaration) {
            return error(UNKNOWN_COMMAND);
        }
        if spec.has(Flags::NO_SCRIPT) {
            return error("ERR This Redis command is not allowed from script");
        }
        let writes = spec.is_in(Category::Write);
        if !mode.may_write && (writes || spec.has(Flags::PUBLISHES)) {
            return error(READ_ONLY);
        }
        if self.lacks_memory(spec, mode) {
            return error(OUT_OF_MEMORY);
        }
        if let Err(denial) = self.check_permissions(spec, &args) {
            return Ok(denied(&denial));
        }

        self.has_written.update(|has_written| has_written || writes);
        if let Some(read_keys) = &self.run.read_keys
            && spec.is_in(Category::Read)
        {
            for (place, _) in spec.keys_of(args.len(), |place| &args[place]) {
                read_keys.borrow_mut().add(&args[place]);
            }
        }

        // The reply that only scripts get may show the script's time. The next leader learns that
        // time only from an entry, so `was_read` makes even a script without writes need one.
        if let Some(reply) = spec.in_script {
            self.run.setting.clock.was_read.set(true);
            return Ok(reply(&self.shown, &args));
        }

        // A command with a definition runs in the state machine from its arguments. Any other has a
        // planner, which turns it into batches first.
        let Some(definition) = spec.call else {
            return self.execute(spec, self.plan(spec, &args));
        };
        let db = self.state.borrow().settings.db;
        match Call::of(definition, db, mode.resp3, args) {
            Ok(call) => self.execute_call(call),
            Err(text) => error(text),
        }
    }

    fn own(&self, args: Args) -> Result<Value, Stop> {
        let resp3 = true;
        match Call::new(0, resp3, args) {
            Ok(call) => self.execute_call(call),
            Err(text) => error(text),
        }
    }

    fn may_run(&self, args: Args) -> Result<Value, Stop> {
        let Ok(spec) = look_up(&args) else {
            return error("ERR Invalid command passed to redis.acl_check_cmd()");
        };
        Ok(Value::Integer(self.check_permissions(spec, &args).is_ok().into()))
    }

    fn sources_version(&self) -> Option<u64> {
        self.run.setting.sources_version.get()
    }

    fn is_full(&self) -> bool {
        self.run.setting.room == Room::NoMemory
    }

    fn stores_sources(&self) -> bool {
        self.run.setting.room != Room::NoDisk
    }

    fn memory_limit_bytes(&self) -> usize {
        self.run.setting.memory_limit_bytes
    }

    fn clock(&self) -> Duration {
        self.run.clock()
    }

    fn tick(&self) -> Result<(), Stop> {
        self.run.tick()
    }

    fn ticks_for_memory(&self) -> bool {
        self.run.has_real_clock()
    }
}
