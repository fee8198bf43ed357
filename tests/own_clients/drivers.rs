//! One way to use our four clients, so that a test can run with each.
//!
//! A small program in the folder `drivers` runs each client but that for Rust. Its arguments are
//! `session` or `plain`, a timeout in milliseconds, and the addresses. It answers each line of its
//! input with a line of outcomes: the result, `nil`, `unknown`, or `failed` for a request without
//! effect.
//!
//! | line | what the client does |
//! |---|---|
//! | `increment a b` | It increments these keys concurrently |
//! | `pipeline INCRBY,a,4 GET,a clear` | It sends these commands as a pipeline, with the effect that is the default, or else `WritesKeys`. `clear` is the request of that name, for database 0 |
//! | `pipeline pairs,a,b batch,a,b` | It sets these keys with the request MSET, or with a BATCH that has a guard. The result is the number of answers. The driver for Rust lacks these two |
//! | `close` | It closes |

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use raftcache::client::{Client, Error};
use raftcache::request::{Answer, Command, Key, Reply, Request, Value};

use crate::other_languages;
use crate::support::processes::User;

enum Program {
    /// Threads can share the Rust client only behind a lock.
    Rust(Box<Mutex<User>>),
    Process(Child, BufReader<ChildStdout>),
}

/// One of our clients.
pub struct Driver {
    program: Program,
    pub has_session: bool,
    /// The language and the mode, which tests also use as a key.
    pub name: String,
}

impl Driver {
    /// Starts each client in one mode. Each gets its own result of `addresses`.
    pub fn start_all(
        has_session: bool,
        timeout: Duration,
        mut addresses: impl FnMut() -> Vec<String>,
    ) -> Vec<Self> {
        let mode = if has_session { "session" } else { "plain" };
        let mut user = User::new(addresses());
        user.client = user.client.with_timeout(timeout);
        if has_session {
            user.client = user.client.with_session();
        }
        let program = Program::Rust(Box::new(Mutex::new(user)));
        let mut drivers = vec![Self { program, has_session, name: format!("rust-{mode}") }];

        for language in other_languages::ALL.iter().filter(|language| language.is_available()) {
            let mut command = language.command(language.driver);
            command.args([mode, &timeout.as_millis().to_string()]).args(addresses());
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let output = BufReader::new(child.stdout.take().unwrap());
            let name = format!("{}-{mode}", language.folder);
            drivers.push(Self { program: Program::Process(child, output), has_session, name });
        }
        drivers
    }

    /// Whether it sends requests behind a stamped write before that has its reply.
    pub fn pipelines_stamped_writes(&self) -> bool {
        self.has_session && matches!(self.program, Program::Process(..))
    }

    /// Sends this many increments of a key concurrently, and returns their outcomes.
    pub fn increment(&mut self, key: &str, count: usize) -> Vec<String> {
        let mut keys = vec![key; count];
        let Program::Rust(user) = &self.program else {
            return self.ask(&format!("increment {}", keys.join(" ")));
        };
        concurrently(&mut keys, |key| {
            let mut user = user.lock().unwrap();
            user.ask(async |client| call(client, &format!("INCR,{key}")).await)
        })
    }

    /// Sends commands as a pipeline, and returns their outcomes, with spaces between them.
    pub fn pipeline(&mut self, commands: &str) -> String {
        let Program::Rust(user) = &mut self.program else {
            return self.ask(&format!("pipeline {commands}")).join(" ");
        };
        user.get_mut().unwrap().ask(async |client| pipeline(client, commands).await).join(" ")
    }

    pub fn close(&mut self) {
        match &mut self.program {
            Program::Rust(user) => user.get_mut().unwrap().ask(async |client| client.close().await),
            Program::Process(..) => assert_eq!(self.ask("close"), ["nil"]),
        }
    }

    fn ask(&mut self, line: &str) -> Vec<String> {
        let Program::Process(child, output) = &mut self.program else { unreachable!() };
        writeln!(child.stdin.as_mut().unwrap(), "{line}").unwrap();
        let line = output.lines().next().expect("the driver runs").unwrap();
        line.split(' ').map(str::to_owned).collect()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // This closes the driver's input, at which it exits.
        if let Program::Process(child, _) = &mut self.program {
            let _ = child.wait();
        }
    }
}

/// The Rust client takes only requests in a pipeline, so it sends other commands one by one.
async fn pipeline(client: &mut Client, commands: &str) -> Vec<String> {
    if let Some(requests) = commands.split(' ').map(request_for).collect() {
        return client.call_many(requests).await.into_iter().map(describe_reply).collect();
    }

    let mut outcomes = Vec::new();
    for command in commands.split(' ') {
        outcomes.push(call(client, command).await);
    }
    outcomes
}

fn request_for(command: &str) -> Option<Request> {
    let command = match Vec::from_iter(command.split(','))[..] {
        ["GET" | "GETEX", key] => Command::Get(Key::new(key.to_owned())),
        ["INCRBY", key, by] => {
            Command::Increment { key: Key::new(key.to_owned()), by: by.parse().unwrap() }
        }
        ["clear"] => Command::Clear { db: Some(0) },
        _ => return None,
    };
    Some(Request::run(command))
}

async fn call(client: &mut Client, command: &str) -> String {
    match client.run_call(0, &Vec::from_iter(command.split(','))).await {
        Ok(Value::Integer(number)) => number.to_string(),
        Ok(Value::Bytes(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
        Ok(Value::Null) => "nil".to_owned(),
        Ok(_) => "OK".to_owned(),
        Err(error) => describe_error(&error),
    }
}

fn describe_reply(result: Result<Reply, Error>) -> String {
    match result {
        Ok(Reply::Answers(answers)) => match &answers[..] {
            [Answer::Integer(number)] => number.to_string(),
            [Answer::Item(Some(item))] => String::from_utf8_lossy(&item.value).into_owned(),
            [Answer::Item(None) | Answer::Done] => "nil".to_owned(),
            other => panic!("{other:?}"),
        },
        Ok(other) => panic!("{other:?}"),
        Err(error) => describe_error(&error),
    }
}

fn describe_error(error: &Error) -> String {
    if matches!(error, Error::Unknown(_)) { "unknown" } else { "failed" }.to_owned()
}

/// Calls a function for all elements, each on a thread of its own.
pub fn concurrently<T: Send, R: Send>(all: &mut [T], work: impl Fn(&mut T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(all.iter_mut().map(|one| scope.spawn(|| work(one))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}
