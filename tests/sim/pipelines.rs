//! Clients that increment two counters without waiting for replies, by commands and by scripts. The
//! results for one connection and counter have to rise in the order of the requests. They also send
//! rows of SETs, which the router bundles, and whose versions must not fall.

use std::collections::BTreeMap;

use raftcache::replica::group::Ticket;
use raftcache::request::{Answer, Batch, Command, ErrorKind, Key, Reply, Value};
use rand::RngExt;

use super::checkers::exactly_once;
use super::collections::{call, input_for, script};
use super::plan::MS;
use super::world::{Event, World};

/// The connection to a process has this number plus that of the process.
const PIPELINE: u64 = 1 << 52;

#[derive(Default)]
pub struct Pipelines {
    /// The increments of each counter that weren't refused, with their results if those are known.
    pub counters: [BTreeMap<Ticket, Option<i64>>; 2],
    /// The SETs, with their versions if those are known.
    versions: BTreeMap<Ticket, Option<u64>>,
}

/// The way in which a counter is incremented.
#[derive(Clone, Copy)]
pub enum By {
    Command,
    Script,
}

/// Increments a counter. A script that misses an earlier write returns a result twice.
pub fn increment(key: &str, by: By) -> Command {
    match by {
        By::Script => script("return redis.call('HINCRBY', KEYS[1], 'n', 1)", &[key]),
        By::Command => call(&format!("HINCRBY {key} n 1")),
    }
}

impl Pipelines {
    pub fn reply(&mut self, ticket: Ticket, reply: &Reply) {
        if let (Some(stored), Reply::Answers(answers)) = (self.versions.get_mut(&ticket), reply) {
            let [Answer::Stored { version }] = answers[..] else { panic!("a SET got {reply:?}") };
            assert_eq!(*stored, None, "{ticket:?} has two replies");
            *stored = Some(version);
        }

        let Some(counter) = self.counters.iter_mut().find(|counter| counter.contains_key(&ticket))
        else {
            return;
        };
        match reply {
            Reply::Error(ErrorKind::Unknown, _) => None,
            Reply::Answers(answers) => match &answers[0] {
                &Answer::Value(Value::Integer(result)) => counter.insert(ticket, Some(result)),
                Answer::Value(Value::Error(why)) if why.contains("not applied") => {
                    counter.remove(&ticket)
                }
                other => panic!("a pipeline got {other:?}"),
            },
            _ => counter.remove(&ticket),
        };
    }

    pub fn check(&self) {
        let stored = Vec::from_iter(self.versions.iter().filter(|(_, version)| version.is_some()));
        for [earlier, later] in stored.array_windows() {
            let (ticket, version) = earlier;
            let (later_ticket, later_version) = later;
            let is_in_order =
                ticket.connection != later_ticket.connection || version <= later_version;
            assert!(is_in_order, "{later:?} has overtaken {earlier:?}");
        }

        for counter in &self.counters {
            let known = Vec::from_iter(
                counter.iter().filter_map(|(ticket, &result)| Some((ticket, result?))),
            );
            for [earlier, later] in known.array_windows() {
                let (ticket, result) = earlier;
                let (later_ticket, later_result) = later;
                let is_in_order =
                    ticket.connection != later_ticket.connection || result < later_result;
                assert!(is_in_order, "{later:?} has overtaken {earlier:?}");
            }

            let results = Vec::from_iter(known.iter().map(|&(_, result)| result));
            let last = results.iter().copied().max().unwrap_or(0);
            exactly_once::check(&results, counter.len() - results.len(), last).unwrap();
        }
    }
}

impl World {
    pub fn pipeline_reply(&mut self, ticket: Ticket, reply: &Reply) {
        if self.pipelines.counters.iter().any(|counter| counter.contains_key(&ticket)) {
            self.trace.log(self.now, || format!("{ticket:?} gets {reply:?}"));
        }
        self.pipelines.reply(ticket, reply);
    }

    pub fn send_pipeline(&mut self) {
        if !self.has_faults {
            return;
        }

        let machine = self.enter_any_machine();
        let connection = PIPELINE + self.machines[machine].epoch;
        for _ in 0..self.rng.random_range(1..6) {
            let counter = self.rng.random_range(0..2);
            let by = if self.rng.random_bool(0.1) { By::Script } else { By::Command };
            let command = increment(&self.plan.tag(["a", "b"][counter]), by);
            self.pipe(machine, connection, counter, command);
        }

        for _ in 0..self.plan.pipelined_sets {
            let ticket = Ticket { connection, number: self.next_number() };
            let set = Command::set(Key::new(self.plan.tag("bundled")), "value");
            self.pipelines.versions.insert(ticket, None);
            self.input(machine, input_for(ticket, Batch::of(set)));
        }
        if self.plan.pipelined_sets % 2 == 1 {
            self.send_transaction_near_limit(machine, connection);
        }

        let longest = if self.shards.map().moving.is_some() { 150 * MS } else { 600 * MS };
        let pause = self.within((100, longest));
        self.after(pause, Event::Pipeline);
    }

    pub fn pipe(&mut self, machine: usize, connection: u64, counter: usize, command: Command) {
        let ticket = Ticket { connection, number: self.next_number() };
        if self.machines[machine].process.is_some() {
            self.pipelines.counters[counter].insert(ticket, None);
            self.trace.log(self.now, || format!("{ticket:?} increments counter {counter}"));
            self.input(machine, input_for(ticket, Batch::of(command)));
        }
    }
}
