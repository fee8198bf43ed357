//! Commands that a script calls. They are planned like those of a client, and run on the preview.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::MutexGuard;

use super::call::{Call, Continuation, Plan, Spec, batch_request, flags};
use super::eval::{NO_SCRIPT, READ_ONLY, known_by_digest};
use super::format::write_error;
use super::parse::Words;
use super::session::{REDIS_VERSION, Session};
use super::table;
use super::write::{Writer, value_of};
use crate::format::Format;
use crate::lua::stack::{Interpreter, Run};
use crate::lua::{Engine, Host, Mode, Oom, Stop};
use crate::protocol::Limits;
use crate::protocol::node_context::{NoNode, NodeContext};
use crate::protocol::slow_log::SlowLog;
use crate::request::syntax::{CommandError, OUT_OF_MEMORY};
use crate::request::{Answer, Batch, Category, Command, Consistency, Reply, Request, Value};
use crate::types as calls;

/// Returns what a replica needs to run scripts. With no `clock`, their time is counted in steps.
pub fn interpreter(clock: Option<fn() -> Duration>) -> Interpreter {
    Interpreter { run, clock }
}

fn run(engine: &mut Engine, call: &calls::Call, run: &Rc<Run>) -> Result<Value, Stop> {
    let mut session = Session::new(0, run.setting.unix_ms);
    // Only RESP3 keeps the kind of each reply.
    (session.settings.db, session.resp3) = (call.db(), true);
    let script =
        Rc::new(Script { run: run.clone(), session: session.into(), has_written: false.into() });
    let value = engine.run(call, &(script.clone() as Rc<dyn Host>))?;
    // A client may have got the digest of a known script before the cluster stored texts.
    if matches!(&value, Value::Error(text) if text == NO_SCRIPT)
        && call.declaration().name.starts_with("evalsha")
        && let Ok(spec) = look_up(call.words())
    {
        return script
            .execute(spec, script.plan(&Spec { run: known_by_digest, ..*spec }, call.words()));
    }
    Ok(value)
}

/// The connection that a script seems to have.
struct Script {
    run: Rc<Run>,
    session: RefCell<Session>,
    has_written: Cell<bool>,
}

/// The node, as far as the commands of a script ask for it.
#[derive(Default)]
struct Leader(NoNode);

impl NodeContext for Leader {
    fn format(&self) -> Format {
        Format::V3
    }

    fn slow_log(&self) -> MutexGuard<'_, SlowLog> {
        self.0.slow_log()
    }
}

fn error(error: impl Into<CommandError>) -> Result<Value, Stop> {
    Ok(Value::Error(error.into().0.into_owned()))
}

fn look_up(words: &calls::Words) -> Result<&'static Spec, &'static str> {
    let spec = match table::find(&words[0]).filter(|spec| !spec.name.contains('|')) {
        Some(spec) if !spec.subcommands.is_empty() && words.len() > 1 => {
            table::find(&[&words[0], b"|", &words.keyword(1)].concat())
        }
        spec => spec,
    };
    let spec = spec.ok_or("ERR Unknown Redis command called from script")?;
    spec.fits(words.len())
        .then_some(spec)
        .ok_or("ERR Wrong number of args calling Redis command from script")
}

/// Whether a command works without a connection and a node.
fn is_allowed(spec: &Spec) -> bool {
    let is_on_data = matches!(spec.flags, flags::PLAIN | flags::GROWS);
    let name = spec.name.split('|').next().unwrap_or_default();
    (is_on_data && !spec.is_in(Category::Scripting) && name != "import")
        || matches!(name, "cluster" | "command" | "echo" | "info" | "ping" | "select" | "time")
        || matches!(name, "wait" | "waitaof")
}

/// Whether a command works in a full cache although it needs memory, as LMOVE does.
fn uses_reserve(words: &calls::Words) -> bool {
    calls::Call::new(0, true, words.clone()).is_ok_and(|call| call.definition().uses_reserve)
}

impl Script {
    fn plan(&self, spec: &Spec, words: &calls::Words) -> Plan {
        let (words, session) = (&Words::of(words), &mut *self.session.borrow_mut());
        let (node, limits) = (&mut Leader::default(), &Limits::default());
        spec.plan(&mut Call { words, session, node, limits, name: spec.name })
    }

    /// Checks the rights to a batch, and runs it.
    fn submit(&self, spec: &'static Spec, batch: Batch) -> Result<Result<Reply, Value>, Stop> {
        match self.run.check(&spec.declaration, &batch) {
            Ok(()) if batch.commands.is_empty() => Ok(Ok(Reply::Answers(Vec::new()))),
            Ok(()) => self.run.execute(batch).map(Ok),
            Err(denial) => Ok(Err(Value::Error(format!("ERR ACL failure in script: {denial}")))),
        }
    }

    fn execute(&self, spec: &'static Spec, plan: Plan) -> Result<Value, Stop> {
        let request = |commands| batch_request(commands, Consistency::Stale);
        let mut step = match plan {
            Plan::Reply(bytes) => return self.reply(spec, value_of(&bytes)),
            Plan::Execute(commands, format) => {
                Some((request(commands), Continuation::Write(format)))
            }
            Plan::Request(step) => Some(step),
            _ => None,
        };
        let mut bytes = BytesMut::new();
        let out = &mut Writer { bytes: &mut bytes, resp3: true };
        while let Some((Request::Run { batch, .. }, continuation)) = step.take() {
            match (self.submit(spec, batch)?, continuation) {
                (Err(denial), _) => return Ok(denial),
                (Ok(Reply::Answers(it)), Continuation::Write(format)) => {
                    format.write(spec.name, &mut it.iter(), out)
                }
                (Ok(Reply::Answers(it)), Continuation::Then(_, resume)) => step = resume(&it, out),
                (Ok(reply), _) => write_error(&reply, out),
            }
        }
        Ok(value_of(&bytes))
    }

    /// Returns the reply to a command that needs no data, if the caller may run it.
    fn reply(&self, spec: &'static Spec, value: Value) -> Result<Value, Stop> {
        Ok(self.submit(spec, Batch::default())?.err().unwrap_or(value))
    }
}

/// Takes the value out of the reply to one call.
fn only_value(reply: Reply) -> Value {
    if let Reply::Answers(mut answers) = reply
        && let Some(Answer::Value(value)) = answers.pop()
    {
        return value;
    }
    Value::Error("ERR the reply is too large".to_owned())
}

impl Host for Script {
    fn call(&self, words: calls::Words, mode: Mode) -> Result<Value, Stop> {
        let spec = match look_up(&words) {
            Ok(spec) if is_allowed(spec) => spec,
            Ok(_) => return error("ERR This Redis command is not allowed from script"),
            Err(text) => return error(text),
        };
        let writes = spec.is_in(Category::Write);
        let lacks_memory = self.is_full() && mode.oom == Oom::Refuse && !self.has_written.get();
        if !mode.may_write && (writes || spec.name.ends_with("publish")) {
            return error(READ_ONLY);
        } else if lacks_memory && spec.flags == flags::GROWS && !uses_reserve(&words) {
            return error(OUT_OF_MEMORY);
        }
        self.has_written.update(|has| has || writes);
        let (unix_ms, db) = (self.run.setting.unix_ms, self.session.borrow().settings.db);
        let text = |text: String| Value::Bytes(text.into());
        match spec.name {
            "time" => {
                let parts = [unix_ms / 1000, unix_ms % 1000 * 1000].map(|it| text(it.to_string()));
                self.reply(spec, Value::List(parts.into()))
            }
            "info" => {
                self.reply(spec, text(format!("# Server\r\nredis_version:{REDIS_VERSION}\r\n")))
            }
            // No node has the script's writes before it ends.
            "wait" => self.reply(spec, Value::Integer(0)),
            "waitaof" => self.reply(spec, Value::List([0, 0].map(Value::Integer).into())),
            _ => match calls::Call::new(db, mode.resp3, words.clone()) {
                Ok(call) => Ok(self
                    .submit(spec, Batch::of(Command::Call(call)))?
                    .map_or_else(|it| it, only_value)),
                Err(_) => self.execute(spec, self.plan(spec, &words)),
            },
        }
    }

    fn own(&self, words: calls::Words) -> Result<Value, Stop> {
        match calls::Call::new(0, true, words) {
            Ok(call) => self.run.execute(Batch::of(Command::Call(call))).map(only_value),
            Err(text) => error(text),
        }
    }

    fn may_run(&self, words: calls::Words) -> Result<Value, Stop> {
        let Ok(spec) = look_up(&words) else {
            return error("ERR Invalid command passed to redis.acl_check_cmd()");
        };
        let is_on_data = matches!(spec.flags, flags::PLAIN | flags::GROWS);
        let batch = match is_on_data.then(|| self.plan(spec, &words)) {
            Some(Plan::Execute(commands, _)) => Batch::all(commands),
            _ => Batch::default(),
        };
        Ok(Value::Integer(self.run.check(&spec.declaration, &batch).is_ok().into()))
    }

    fn is_full(&self) -> bool {
        self.run.setting.is_full
    }

    fn clock(&self) -> Duration {
        self.run.clock()
    }

    fn tick(&self) -> Result<(), Stop> {
        self.run.tick()
    }
}
