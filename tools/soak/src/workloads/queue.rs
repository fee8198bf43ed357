//! Runs a queue with one producer, and a worker at each node. [`crate::checkers::jobs`] checks it.

use std::sync::Mutex;

use redis::Cmd;

use crate::checkers::answers::Kind;
use crate::checkers::jobs::{self, Delivery, Ledger};
use crate::client::{Answer, Client, Outcome};
use crate::report::Check;
use crate::run::{Run, both};
use crate::timeline::{Period, Span};
use crate::{Locked, Result};

/// The commands of one kind of queue. A job is a number.
pub struct Queue {
    pub name: &'static str,
    /// Whether a job is gone if the reply to `take` is lost.
    pub is_at_most_once: bool,
    pub push: fn(job: usize) -> Cmd,
    /// A command that waits a second for a job.
    pub take: fn(worker: usize) -> Cmd,
    /// Reads the job from a successful answer to `take`, and acknowledges it.
    pub finish: fn(&mut Client, &Answer) -> Option<usize>,
    /// Returns the jobs that wait, and those that were taken but not acknowledged.
    pub left: fn(&mut Client) -> Result<Vec<usize>>,
}

pub fn perform(run: &Run, queue: &Queue) -> Result<()> {
    let ledger = Mutex::new(Ledger::default());
    let (pushes, unknown_takes) = both(
        || produce(run, queue, &ledger),
        || run.at_each_node(|node| work(run, queue, node, &ledger)),
    );

    let mut ledger = ledger.locked();
    ledger.pushes = pushes;
    ledger.left.extend((queue.left)(&mut Client::new(run, queue.name, 0))?);
    for take in unknown_takes.into_iter().flatten().filter(|_| queue.is_at_most_once) {
        // The command can still be applied after its client has given up, until the faults end.
        let faults = run.timeline.overlapping(Period::Faults, take);
        if let Some(end) = faults.iter().map(|faults| faults.end).max() {
            ledger.excuses.push(Span { start: take.start, end: end.max(take.end) });
        }
    }

    let name = queue.name;
    run.report.count(&format!("jobs delivered: {name}"), ledger.deliveries.len());
    if ledger.deliveries.is_empty() {
        return Err("no job was delivered".to_owned());
    }
    let problems = jobs::check(&ledger);
    if let Some(first) = problems.first() {
        let text = format!("{name}: {} jobs went wrong; {first}", problems.len());
        let history = format!("{}\n\n{ledger:#?}", problems.join("\n"));
        run.fail_with_history(Check::Jobs, &text, &format!("{name}.txt"), &history);
    }
    Ok(())
}

/// Pushes single jobs, for which workers wait, and now and then a batch, which waits for workers.
fn produce(run: &Run, queue: &Queue, ledger: &Mutex<Ledger>) -> Vec<Answer> {
    let mut rng = run.plan.rng(queue.name, usize::MAX);
    let mut client = Client::new(run, queue.name, 0);
    let mut pushes = Vec::new();
    while run.goes_on_after(rng.u64(..250)) {
        let next = pushes.len();
        let is_drained = ledger.locked().deliveries.last().is_some_and(|last| last.job + 1 == next);
        let count = if is_drained && rng.u8(..20) == 0 { rng.usize(100..500) } else { 1 };
        let batch: Vec<Cmd> = (next..next + count).map(queue.push).collect();
        let answers = client.pipeline(Kind::Write, &batch);
        if !answers.iter().all(Answer::is_done) || rng.u8(..40) == 0 {
            client.move_on();
        }
        pushes.extend(answers);
    }
    pushes
}

/// Takes jobs until the run ends, and returns the spans of the attempts with an unknown outcome.
fn work(run: &Run, queue: &Queue, node: usize, ledger: &Mutex<Ledger>) -> Vec<Span> {
    let mut rng = run.plan.rng(queue.name, node);
    let mut client = Client::new(run, queue.name, node);
    let mut unknown = Vec::new();
    while run.goes_on_after(rng.u64(..70 * run.node_count() as u64)) {
        let answer = client.request(Kind::Blocking, (queue.take)(node));
        match answer.outcome {
            Outcome::Done(_) => {
                if let Some(job) = (queue.finish)(&mut client, &answer) {
                    ledger.locked().deliveries.push(Delivery { job, at: answer.span.end });
                }
            }
            Outcome::Unknown => unknown.push(answer.span),
            Outcome::Refused(_) => {}
        }
    }
    unknown
}
