//! Clients that watch an absent queue, while others fill and empty it.
//!
//! The model is a counter, which every batch that creates the queue also increments. WATCH and EXEC both
//! read it. An EXEC may pass only if the counter has stayed the same. It may fail only if the counter has
//! changed, or if a node has replaced its state or can't know the versions of keys. An EXEC that fails has
//! no effect.

use std::collections::BTreeMap;

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Answer, Batch, Command, Consistency, Guard, Key, Reply, Request};
use rand::RngExt;

use super::collections::{call, input_for, script};
use super::plan::MS;
use super::world::{Event, World};

/// The connections of these clients begin here.
const FIRST_CONNECTION: u64 = 1 << 48;

const QUEUE: &str = "watched";
const COUNTER: &str = "creations";

const CREATE_AND_POP: &str = "redis.call('RPUSH', KEYS[1], 1) redis.call('INCR', KEYS[2]) return redis.call('LPOP', KEYS[1])";

/// The request whose reply a client waits for.
#[derive(Debug, Clone, Copy)]
enum Step {
    Watch,
    Exec,
    /// A read of the counter, after the EXEC has failed.
    Explain,
}

/// A client with one transaction.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    connection: u64,
    machine: usize,
    epoch: u64,
    /// The counter that WATCH has read.
    creations: u64,
    /// The number of replaced states before WATCH was sent.
    replaced_states: u64,
    has_written: bool,
    /// Whether its node got the EXEC before the cluster's first write, which sets the base of all versions.
    lacks_versions: bool,
}

#[derive(Default)]
pub struct Watches {
    waiting: BTreeMap<Ticket, (Client, Step)>,
    /// The keys that failed transactions would have set.
    unset: Vec<Key>,
}

impl Client {
    /// The key that its transaction sets.
    fn receipt(&self) -> Key {
        Key::new(format!("receipt{}", self.connection - FIRST_CONNECTION))
    }
}

fn create() -> Vec<Command> {
    vec![call(&format!("RPUSH {QUEUE} 1")), Command::Increment { key: Key::new(COUNTER), by: 1 }]
}

fn pop() -> Command {
    call(&format!("LPOP {QUEUE} 9"))
}

fn read_counter() -> Command {
    Command::Get(Key::new(COUNTER))
}

fn is_absent(peeked: &Answer) -> bool {
    matches!(peeked, Answer::Nested(Some(parts)) if parts[0] == Answer::Item(None))
}

fn counter_in(answer: &Answer) -> u64 {
    let Answer::Item(item) = answer else { panic!("{answer:?} is no counter") };
    item.as_ref().map_or(0, |item| str::from_utf8(&item.value).unwrap().parse().unwrap())
}

impl World {
    /// Lets a new client watch the queue, and another write.
    pub fn begin_watch(&mut self) {
        if !self.has_faults {
            return;
        }
        let pause = self.within((MS, 100 * MS));
        self.after(pause, Event::Watch);
        let pause = self.within((1, 20 * MS));
        self.after(pause, Event::DisturbWatch);

        let Some(mut client) = self.new_watcher() else { return };
        if self.rng.random_bool(0.3) {
            self.disturb(&mut client);
        }
        let peek = Command::Peek { key: Key::new(QUEUE), from: 1, to: 0 };
        let batch = Batch::all(vec![peek, read_counter()]);
        let calls = Calls::One(find_declaration(b"watch").unwrap());
        self.send_as_watcher(client, Step::Watch, batch, calls, Consistency::Linearizable);
    }

    /// Connects to any node.
    fn new_watcher(&mut self) -> Option<Client> {
        let machine = self.enter_any_machine();
        let process = self.machines[machine].process.as_ref()?;
        let epoch = process.epoch;
        Some(Client {
            connection: FIRST_CONNECTION + self.next_number(),
            machine,
            epoch,
            creations: 0,
            replaced_states: self.replaced_states(),
            has_written: false,
            lacks_versions: false,
        })
    }

    /// A number that grows whenever a node takes its state from a snapshot.
    fn replaced_states(&self) -> u64 {
        let starts: u64 = self.machines.iter().map(|machine| machine.epoch).sum();
        starts + self.trace.count_of("snapshots received")
    }

    pub fn disturb_watch(&mut self) {
        if let Some(mut client) = self.new_watcher() {
            self.disturb(&mut client);
        }
    }

    /// Sends writes whose replies the client doesn't wait for. They leave the queue empty.
    fn disturb(&mut self, client: &mut Client) {
        let batches = match self.rng.random_range(0..7) {
            0 => vec![create(), vec![pop()]],
            1 => vec![[create(), vec![pop()]].concat()],
            2 => vec![vec![script(CREATE_AND_POP, &[QUEUE, COUNTER])]],
            3 => vec![vec![Command::set(Key::new("unwatched"), "v")]],
            _ => vec![vec![pop()]],
        };
        for commands in batches {
            let ticket = Ticket { connection: client.connection, number: self.next_number() };
            self.input(client.machine, input_for(ticket, Batch::all(commands)));
        }
        client.has_written = true;
    }

    /// Lets a client send its EXEC.
    pub fn exec_watched(&mut self, mut client: Client) {
        if !self.runs(0, (client.machine, client.epoch)) {
            return;
        }
        let process = self.machines[client.machine].process.as_ref().expect("the node runs");
        client.lacks_versions = process.router.group().fsm().log_time_ms() == 0;
        if self.rng.random_bool(0.3) {
            self.disturb(&mut client);
        }

        let mut commands = vec![read_counter()];
        let mut consistency = Consistency::Linearizable;
        let receipt = Command::set(client.receipt(), "v");
        match self.rng.random_range(0..6) {
            0 if !client.has_written => consistency = Consistency::Stale,
            0 | 1 => {}
            2 => commands.push(receipt),
            3 => commands.extend([receipt, script("return 1", &[])]),
            _ => commands.extend([vec![receipt], create(), vec![pop()]].concat()),
        }

        let declaration = find_declaration(b"get").unwrap();
        let calls = Calls::Many(vec![(declaration, commands.len() as u32)].into());
        let batch = Batch { guards: vec![Guard { key: Key::new(QUEUE), version: 0 }], commands };
        self.send_as_watcher(client, Step::Exec, batch, calls, consistency);
    }

    fn send_as_watcher(
        &mut self,
        client: Client,
        step: Step,
        batch: Batch,
        calls: Calls,
        consistency: Consistency,
    ) {
        if !self.runs(0, (client.machine, client.epoch)) {
            return;
        }
        let ticket = Ticket { connection: client.connection, number: self.next_number() };
        self.watches.waiting.insert(ticket, (client, step));
        let request = Request::Run { batch, consistency, session: None };
        let auth = AuthContext { calls, ..AuthContext::default() };
        self.input(client.machine, Input::Request { ticket, request, auth });
    }

    /// Lets a client find out why its EXEC has failed.
    pub fn explain_failed_exec(&mut self, client: Client) {
        let batch = Batch::of(read_counter());
        self.send_as_watcher(
            client,
            Step::Explain,
            batch,
            Calls::Implied,
            Consistency::Linearizable,
        );
    }

    pub fn watch_reply(&mut self, ticket: Ticket, reply: &Reply) {
        let Some((client, step)) = self.watches.waiting.remove(&ticket) else { return };
        self.trace.log(self.now, || format!("{step:?} of {client:?} gets {reply:?}"));

        match (step, reply) {
            (Step::Watch, Reply::Answers(answers)) if is_absent(&answers[0]) => {
                let client = Client { creations: counter_in(&answers[1]), ..client };
                let longest = if self.rng.random_bool(0.1) { 2000 * MS } else { 20 * MS };
                let pause = self.within((1, longest));
                self.after(pause, Event::ExecWatched(client));
            }
            (Step::Exec, Reply::Answers(answers)) => {
                let creations = counter_in(&answers[0]);
                assert_eq!(creations, client.creations, "{client:?} has missed a creation");
                self.trace.count("watches that held");
            }
            (Step::Exec, Reply::GuardFailed) => {
                self.watches.unset.push(client.receipt());
                self.after(1, Event::ExplainFailedExec(client));
            }
            (Step::Explain, Reply::Answers(answers)) => {
                let was_created = counter_in(&answers[0]) > client.creations;
                let was_in_doubt =
                    client.lacks_versions || self.replaced_states() > client.replaced_states;
                assert!(
                    was_created || was_in_doubt,
                    "the EXEC of {client:?} had no reason to fail"
                );
                self.trace.count("watches that broke");
            }
            _ => {}
        }
    }

    /// Checks that no failed EXEC has had an effect.
    pub fn check_failed_execs(&mut self) {
        let unset = std::mem::take(&mut self.watches.unset);
        if unset.is_empty() {
            return;
        }
        let batch = Batch::all(unset.iter().cloned().map(Command::Exists).collect());
        let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
        for (key, found) in unset.iter().zip(self.insist(0, request)) {
            assert_eq!(found, Answer::Integer(0), "a failed EXEC has set {key:?}");
        }
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn a_seed_has_watches_that_hold_and_that_break() {
    let outcome = super::run(super::plan::UNLISTED_SEEDS + 15, false);
    assert!(!outcome.failed);
    assert!(outcome.counts["watches that held"] > 0 && outcome.counts["watches that broke"] > 0);
}
