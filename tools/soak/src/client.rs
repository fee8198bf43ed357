//! A connection of the application. Every request gets one of the three outcomes that the README
//! names, and every answer is checked by [`crate::checkers::answers`], whichever workload has
//! asked.
//!
//! A client never repeats a request by itself, so a history shows all that was sent.

use std::thread;
use std::time::Duration;

use redis::{Cmd, Connection, FromRedisValue, Value};

use crate::Result;
use crate::checkers::answers::{self, Circumstances, Kind, Trouble, Verdict};
use crate::cluster::Login;
use crate::plan::REQUEST_TIMEOUT;
use crate::run::Run;
use crate::timeline::{Period, Span};

/// Builds a command from its name and its arguments.
#[macro_export]
macro_rules! command {
    ($name:expr $(, $argument:expr)* $(,)?) => {{
        let mut command = redis::Cmd::new();
        command.arg($name)$(.arg($argument))*;
        command
    }};
}

/// The longest wait for any reply.
const PATIENCE: Duration = Duration::from_secs(90);

#[derive(Clone, Debug)]
pub enum Outcome {
    Done(Value),
    /// The request had no effect, for this reason.
    Refused(String),
    /// The request may have had an effect, or may still have one.
    Unknown,
}

impl Outcome {
    /// Returns the reply if the request is done.
    pub fn done(self) -> Option<Value> {
        let Self::Done(value) = self else { return None };
        Some(value)
    }
}

#[derive(Clone, Debug)]
pub struct Answer {
    pub outcome: Outcome,
    pub span: Span,
}

impl Answer {
    pub fn is_done(&self) -> bool {
        matches!(self.outcome, Outcome::Done(_))
    }

    pub fn is_out_of_memory(&self) -> bool {
        matches!(&self.outcome, Outcome::Refused(text) if text.starts_with("OOM"))
    }

    /// Returns the reply of a request that is done. A reply of another type ends the run.
    pub fn reply<T: FromRedisValue>(&self) -> Option<T> {
        let Outcome::Done(value) = &self.outcome else { return None };
        Some(T::from_redis_value_ref(value).expect("a reply has the type that its command returns"))
    }
}

pub struct Client<'a> {
    run: &'a Run,
    /// The name of the workload, for the report.
    workload: &'static str,
    node: usize,
    login: Option<Login>,
    connection: Option<Connection>,
    /// The process to which the connection leads.
    pid: Option<u32>,
}

impl<'a> Client<'a> {
    /// Makes a client of the application's user. Numbers beyond the last node wrap around.
    pub fn new(run: &'a Run, workload: &'static str, node: usize) -> Self {
        let node = node % run.cluster.lasting_nodes;
        let login = run.cluster.application.clone();
        Self { run, workload, node, login, connection: None, pid: None }
    }

    pub fn with_login(self, login: Option<Login>) -> Self {
        Self { login, connection: None, ..self }
    }

    pub fn with_admin_login(self) -> Self {
        let login = self.run.cluster.admin.clone();
        self.with_login(login)
    }

    /// Closes the connection. The next request opens another one to the same node.
    pub fn close(&mut self) {
        self.connection = None;
    }

    /// Closes the connection. The next request goes to the next node.
    pub fn move_on(&mut self) {
        self.close();
        self.node = (self.node + 1) % self.run.cluster.lasting_nodes;
    }

    pub fn read(&mut self, command: Cmd) -> Answer {
        self.request(Kind::Read, command)
    }

    pub fn write(&mut self, command: Cmd) -> Answer {
        self.request(Kind::Write, command)
    }

    pub fn request(&mut self, kind: Kind, command: Cmd) -> Answer {
        self.pipeline(kind, &[command]).pop().expect("each command has an answer")
    }

    /// Sends commands between MULTI and EXEC, and returns the answer to EXEC.
    pub fn transaction(&mut self, commands: impl IntoIterator<Item = Cmd>) -> Answer {
        let all = [command!["MULTI"]].into_iter().chain(commands).chain([command!["EXEC"]]);
        self.pipeline(Kind::Write, &all.collect::<Vec<_>>()).pop().expect("EXEC has an answer")
    }

    pub fn pipeline(&mut self, kind: Kind, commands: &[Cmd]) -> Vec<Answer> {
        let mut answers = Vec::new();
        self.stream(|_| kind, commands, |answer| answers.push(answer));
        answers
    }

    /// Sends all commands at once, and hands each answer to `take` when it arrives. `kind` tells
    /// the kind of the command at each place.
    pub fn stream(
        &mut self,
        kind: impl Fn(usize) -> Kind,
        commands: &[Cmd],
        mut take: impl FnMut(Answer),
    ) {
        let timeline = &self.run.timeline;
        let start = timeline.now();
        if let Err(text) = self.open() {
            let answer = Answer { outcome: Outcome::Refused(text), span: timeline.since(start) };
            return commands.iter().for_each(|_| take(answer.clone()));
        }

        let start = timeline.now();
        self.send(commands);
        let mut done = 0;
        for (place, command) in commands.iter().enumerate() {
            let outcome = match self.connection {
                Some(_) => self.receive(kind(place), &name(command)),
                None => Outcome::Unknown,
            };
            done += usize::from(matches!(outcome, Outcome::Done(_)));
            take(Answer { outcome, span: timeline.since(start) });
        }
        self.run.report.count(&done_figure(self.workload), done);
    }

    /// Connects unless the client is connected. A failure is checked like an answer, and followed
    /// by a short sleep.
    pub fn open(&mut self) -> Result<()> {
        let start = self.run.timeline.now();
        let Err(text) = self.connect() else { return Ok(()) };
        let trouble = Trouble::Unreachable(text.clone());
        self.classify(Kind::Other, "connecting", self.run.timeline.since(start), Some(&trouble));
        thread::sleep(Duration::from_millis(200));
        Err(text)
    }

    /// Sends commands in one write, and leaves their replies to [`Client::receive`]. It never opens
    /// a connection, because a new one would lack the subscriptions and the tracking of the last.
    pub fn send(&mut self, commands: &[Cmd]) {
        let bytes: Vec<Vec<u8>> = commands.iter().map(Cmd::get_packed_command).collect();
        if let Some(connection) = &mut self.connection {
            // If sending fails, so does reading, after the replies that have arrived.
            _ = connection.send_packed_command(&bytes.concat());
        }
    }

    /// Waits for the next reply or message, and checks it. The time counts from this call, because
    /// a reply in a pipeline waits for those before it.
    pub fn receive(&mut self, kind: Kind, what: &str) -> Outcome {
        let Some(connection) = &mut self.connection else { return Outcome::Unknown };
        let start = self.run.timeline.now();
        let result = match connection.recv_response() {
            Ok(Value::ServerError(error)) => {
                let details = error.details().unwrap_or_default();
                Err(Trouble::Error(format!("{} {details}", error.code())))
            }
            Ok(value) => Ok(value),
            Err(error) if error.is_timeout() => Err(Trouble::Silent),
            Err(error) => Err(Trouble::Closed(error.to_string())),
        };
        self.classify(kind, what, self.run.timeline.since(start), result.as_ref().err());
        match result {
            Ok(value) => Outcome::Done(value),
            Err(Trouble::Error(text)) if answers::had_no_effect(&text) => Outcome::Refused(text),
            Err(Trouble::Error(_)) => Outcome::Unknown,
            Err(_) => {
                self.connection = None;
                Outcome::Unknown
            }
        }
    }

    /// Repeats a command that does no harm twice, at one node after another, until it is done.
    pub fn insist<T: FromRedisValue>(&mut self, kind: Kind, command: Cmd) -> Result<T> {
        let start = self.run.timeline.now();
        loop {
            let answer = self.request(kind, command.clone());
            if let Some(reply) = answer.reply() {
                return Ok(reply);
            }
            if self.run.timeline.since(start).length() > 2 * PATIENCE {
                return Err(format!("{} keeps failing: {:?}", name(&command), answer.outcome));
            }
            self.move_on();
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the connection for a workload that expects it to be closed.
    pub fn into_connection(self) -> Option<Connection> {
        self.connection
    }

    fn connect(&mut self) -> Result<()> {
        let cluster = &self.run.cluster;
        let pid = cluster.nodes[self.node].pid();
        // A connection that was idle during a restart would fail later, in a calm phase.
        if self.connection.is_some() && self.pid == pid {
            return Ok(());
        }
        self.connection = None;
        self.pid = Some(pid.ok_or("the node is down")?);
        let open = || {
            let connection =
                cluster.connect(self.node, self.login.as_ref(), 2 * REQUEST_TIMEOUT)?;
            connection.set_read_timeout(Some(PATIENCE))?;
            connection.set_write_timeout(Some(PATIENCE))?;
            redis::RedisResult::Ok(connection)
        };
        self.connection = Some(open().map_err(|error| error.to_string())?);
        Ok(())
    }

    fn classify(&self, kind: Kind, what: &str, span: Span, trouble: Option<&Trouble>) {
        let Run { plan, cluster, timeline, report, .. } = self.run;
        if trouble.is_none() && span.length() < Duration::from_millis(100) {
            return;
        }
        let circumstances = Circumstances {
            waited: timeline.running_time(span),
            is_overloaded: timeline.touches(Period::Overload, span),
            shards: plan.shards,
        };
        let has_faults = timeline.touches(Period::Faults, span);
        let phase = match (has_faults, circumstances.is_overloaded) {
            (true, _) => "with faults",
            (false, true) => "in calm surges",
            (false, false) => "in calm rests",
        };
        if matches!(kind, Kind::Read | Kind::Write) {
            report
                .peak(&format!("s, the longest wait {phase}"), circumstances.waited.as_secs_f64());
        }
        if let Some(trouble) = trouble {
            report.count(&format!("errors {phase}: {}", trouble.label()), 1);
        }
        let describe = || {
            let node = &cluster.nodes[self.node].name;
            let result = trouble.map_or("an answer".to_owned(), Trouble::to_string);
            format!("{}: {what} at {node} got {result} after {:.1?}", self.workload, span.length())
        };
        match answers::classify(kind, trouble, circumstances) {
            Verdict::Allowed => {}
            Verdict::Wrong(check) => report.fail(check, format!("{} ({span})", describe())),
            Verdict::WrongIfHealthy(_) if has_faults => {}
            Verdict::WrongIfHealthy(check) => report.suspect(check, span, describe()),
        }
    }
}

/// Returns the name of the figure that counts a workload's successful commands.
pub fn done_figure(workload: &str) -> String {
    format!("commands done: {workload}")
}

fn name(command: &Cmd) -> String {
    match command.args_iter().next() {
        Some(redis::Arg::Simple(name)) => String::from_utf8_lossy(name).into_owned(),
        _ => String::new(),
    }
}
