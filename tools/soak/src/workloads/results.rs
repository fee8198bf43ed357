//! Clients wait for the result of a task, as Celery's `AsyncResult.get()` does.
//!
//! A worker stores the result and publishes it in one transaction. The waiter sends SUBSCRIBE, and
//! reads the key on a second connection to the same node, without awaiting the confirmation. It has
//! to get the value or the message.

use std::thread;
use std::time::Duration;

use fastrand::Rng;
use redis::{Cmd, Msg};

use super::at_each_client;
use crate::checkers::answers::Kind;
use crate::client::{Client, Outcome};
use crate::report::Check;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "results";

const RESULT: &str = "result";
/// The message that ends a task. A result that hasn't arrived before it will never arrive.
const END: &str = "end";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let completed = at_each_client(run, |number| wait_for_tasks(run, number));
    if completed.iter().sum::<usize>() == 0 {
        return Err("no task was completed".to_owned());
    }
    Ok(())
}

/// Runs one task after another, and returns how many were completed.
fn wait_for_tasks(run: &Run, number: usize) -> usize {
    let mut rng = run.plan.rng(NAME, number);
    let mut waiter = Waiter {
        run,
        worker: Client::new(run, NAME, number),
        subscriber: Client::new(run, NAME, number),
        reader: Client::new(run, NAME, number),
    };
    let mut completed = 0;
    let mut task = 0;
    while run.goes_on_after(rng.u64(..400 * run.node_count() as u64)) {
        task += 1;
        if waiter.run_task(&format!("app:result:{number}:{task}"), &mut rng).is_some() {
            completed += 1;
        } else {
            // Both connections may have replies that the task has not read.
            waiter.subscriber.close();
            waiter.worker.move_on();
        }
        if rng.u8(..10) == 0 {
            waiter.worker.move_on();
        }
    }
    completed
}

struct Waiter<'a> {
    run: &'a Run,
    /// The worker moves from node to node, while the other two connections stay at one node.
    worker: Client<'a>,
    subscriber: Client<'a>,
    reader: Client<'a>,
}

impl Waiter<'_> {
    /// Runs and checks a task, whose key and channel have this name. Returns `None` after an error.
    fn run_task(&mut self, name: &str, rng: &mut Rng) -> Option<()> {
        let Run { timeline, report, .. } = self.run;
        for client in [&mut self.worker, &mut self.subscriber, &mut self.reader] {
            client.open().ok()?;
        }
        let start = timeline.now();
        let announcement = [
            command!["MULTI"],
            command!["SET", name, RESULT],
            command!["PUBLISH", name, RESULT],
            command!["EXEC"],
        ];
        // Most workers finish just before SUBSCRIBE, so that their write is in flight during GET.
        let is_worker_first = rng.u8(..4) > 0;
        if is_worker_first {
            self.worker.send(&announcement);
            thread::sleep(Duration::from_micros(rng.u64(..500)));
        }

        // The guarantee begins when the node reads SUBSCRIBE. Both commands are in one packet, so
        // the reply to ECHO shows that it has. Without this, a busy node could read GET first.
        self.subscriber.send(&[command!["ECHO", name], command!["SUBSCRIBE", name]]);
        self.subscriber.receive(Kind::Other, "ECHO").done()?;

        let value: Option<String> = self.reader.read(command!["GET", name]).reply()?;
        if !is_worker_first {
            self.worker.send(&announcement);
        }
        self.receive_confirmation(name)?;
        self.receive_commit(&announcement)?;
        let messages = self.end_task(name)?;

        let span = timeline.since(start);
        if value.is_none() && messages == 0 {
            let text = format!("a waiter got neither the value nor the message of {name} ({span})");
            report.fail(Check::Results, text);
        }
        if messages > 1 {
            report.fail(Check::Messages, format!("{name} was announced {messages} times ({span})"));
        }
        let way = if value.is_some() { "results found by GET" } else { "results missed by GET" };
        report.count(way, 1);

        self.subscriber.request(Kind::Other, command!["UNSUBSCRIBE", name]).reply()
    }

    fn receive_confirmation(&mut self, name: &str) -> Option<()> {
        let reply = self.subscriber.receive(Kind::Other, "SUBSCRIBE").done()?;
        if Msg::from_value(&reply).is_some() {
            let text = format!("a message came before the subscription to {name} was confirmed");
            self.run.report.fail(Check::Messages, text);
            return None;
        }
        Some(())
    }

    /// Reads the worker's replies to a transaction. Returns `None` unless all are successful.
    fn receive_commit(&mut self, transaction: &[Cmd]) -> Option<()> {
        for _ in transaction {
            self.worker.receive(Kind::Write, "a transaction").done()?;
        }
        Some(())
    }

    /// Deletes the result, and returns how many messages the subscriber has got before the end.
    fn end_task(&mut self, name: &str) -> Option<usize> {
        // With shards, the key makes this message take the same way as the result.
        let ending = [command!["DEL", name], command!["PUBLISH", name, END]];
        self.worker.transaction(ending).outcome.done()?;
        let mut messages = 0;
        while let Outcome::Done(value) = self.subscriber.receive(Kind::Other, "a subscriber") {
            let message = Msg::from_value(&value).expect("a subscriber gets only messages");
            if message.get_payload_bytes() == END.as_bytes() {
                return Some(messages);
            }
            messages += 1;
        }
        None
    }
}
