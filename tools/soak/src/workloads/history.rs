//! Runs a workload whose histories have to be linearizable.
//!
//! A client at each node calls the same key. After a *window* of calls, all move on to a new key,
//! which keeps the checker's search short. At the end of the run, every key is read once more. So
//! an acknowledged write that any later fault has lost makes its window fail.

use std::fmt::Write;
use std::sync::Mutex;

use fastrand::Rng;
use porcupine_rs::CheckResult;
use redis::{Cmd, Value};

use crate::checkers::answers::Kind;
use crate::checkers::linearizable::{self, Event, Object};
use crate::client::{Answer, Client, Outcome};
use crate::report::Check;
use crate::run::Run;
use crate::{Locked, Result};

const CALLS_PER_WINDOW: usize = 300;
/// Each call with an unknown outcome can double the search, so a window ends after this many.
const UNKNOWN_PER_WINDOW: usize = 4;

/// An object together with the commands that implement its calls.
pub trait Subject: Object {
    /// The call that returns the state.
    const READ: Self::Call;

    /// Chooses a call. `last` is this client's last call of the same key that had a reply.
    fn choose(rng: &mut Rng, last: Option<(Self::Call, i64)>) -> Self::Call;

    fn command(key: &str, call: Self::Call) -> (Kind, Cmd);
}

pub fn perform<S: Subject>(run: &Run, name: &'static str) -> Result<()> {
    let key = |window: usize| format!("app:{name}:{window}");
    let windows: Mutex<Vec<Vec<Event<S>>>> = Mutex::new(vec![Vec::new()]);
    let nodes = run.node_count() as u64;
    run.at_each_node(|node| {
        let mut rng = run.plan.rng(name, node);
        let mut client = Client::new(run, name, node);
        let mut window = 0;
        let mut last = None;
        while run.goes_on_after(rng.u64(..40 * nodes)) {
            let newest = open_window(&mut windows.locked());
            if newest != window {
                window = newest;
                last = None;
            }
            let call = S::choose(&mut rng, last);
            let (kind, command) = S::command(&key(window), call);
            let Answer { outcome, span } = client.request(kind, command);
            let reply = match outcome {
                Outcome::Done(value) => Some(number(&value)),
                Outcome::Unknown if kind == Kind::Write => None,
                Outcome::Unknown | Outcome::Refused(_) => continue,
            };
            last = reply.map(|reply| (call, reply)).or(last);
            windows.locked()[window].push(Event { client: node, span, call, reply });
        }
    });

    let mut client = Client::new(run, name, 0);
    for (window, history) in windows.locked().iter_mut().enumerate() {
        let start = run.timeline.now();
        let (kind, command) = S::command(&key(window), S::READ);
        let reply = Some(number(&client.insist(kind, command)?));
        history.push(Event { client: 0, span: run.timeline.since(start), call: S::READ, reply });
        check_history(run, name, window, history);
    }
    Ok(())
}

/// Returns the number of the window for the next call, and begins a new one if the last is full.
fn open_window<O: Object>(windows: &mut Vec<Vec<Event<O>>>) -> usize {
    let newest = windows.last().expect("there is a first window");
    let unknown = newest.iter().filter(|event| event.reply.is_none()).count();
    if newest.len() >= CALLS_PER_WINDOW || unknown >= UNKNOWN_PER_WINDOW {
        windows.push(Vec::new());
    }
    windows.len() - 1
}

/// Returns a reply as the models see it: nil is 0, and OK is 1. No model replies `i64::MIN`.
fn number(value: &Value) -> i64 {
    match value {
        Value::Nil => 0,
        Value::Okay => 1,
        _ => redis::from_redis_value_ref(value).unwrap_or(i64::MIN),
    }
}

fn check_history<O: Object>(run: &Run, name: &str, window: usize, history: &mut [Event<O>]) {
    let (check, problem) = match linearizable::check(history) {
        CheckResult::Ok => return run.report.count("linearizable histories", 1),
        CheckResult::Illegal => (Check::Linearizable, "is not linearizable"),
        CheckResult::Unknown => (Check::Progress, "takes the checker too long"),
    };
    history.sort_by_key(|event| event.span.start);
    let mut lines = String::new();
    for Event { client, span, call, reply } in history {
        let reply = reply.map_or("unknown".to_owned(), |reply| reply.to_string());
        _ = writeln!(lines, "{span}, node{}: {call:?} -> {reply}", *client + 1);
    }
    let text = format!("{name}: the history of window {window} {problem}");
    run.fail_with_history(check, &text, &format!("{name}-{window}.txt"), &lines);
}
