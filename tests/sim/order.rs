//! Two rules on order that linearizability doesn't demand, but on which applications rely.
//!
//! *No holes:* a client keeps sending SETs on one connection, and begins a new pipeline after each error.
//! If a SET is refused for lack of a leader, no later one of its pipeline takes effect.
//!
//! *No overtaking:* once a node has appended or forwarded a SET, another client deletes that key at
//! the same node. If the SET takes effect, the DEL must not be answered before it without an entry.

use std::collections::BTreeMap;

use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{Entry, Message, Payload};
use raftcache::replica::group::{Effects, PeerMessage, Ticket};
use raftcache::request::{Answer, Batch, Command, ErrorKind, Key, Reply, Request};
use rand::RngExt;

use super::collections::input_for;
use super::plan::MS;
use super::world::{Event, World};

/// The connections of these clients begin here.
const FIRST_CONNECTION: u64 = 1 << 55;

/// A SET of a pipeline that has no reply yet.
#[derive(Default)]
struct Pipelined {
    /// The number of the first SET of its pipeline.
    first_of_pipeline: u64,
    /// An earlier SET that was refused while this one was in the node.
    follows_hole: Option<u64>,
}

/// A SET of a new key, and the DEL that follows it.
struct Race {
    machine: usize,
    epoch: u64,
    set: Ticket,
    delete: Option<Ticket>,
    is_stored: bool,
    /// Whether the DEL was forwarded or appended.
    is_delete_sent_on: bool,
    /// Whether the DEL has found no key, without an entry.
    has_delete_passed: bool,
}

#[derive(Default)]
pub struct Order {
    /// The connection to each process, by its machine and its epoch.
    connections: BTreeMap<(usize, u64), u64>,
    pipelined: BTreeMap<Ticket, Pipelined>,
    /// The first number of each connection's present pipeline.
    first_of_pipeline: BTreeMap<u64, u64>,
    /// The number of the last acknowledged SET of each pipeline, by the pipeline's first number.
    last_stored: BTreeMap<u64, u64>,
    /// The races, by the names of their keys.
    races: BTreeMap<Vec<u8>, Race>,
}

/// The commands of the batches in these entries.
fn commands_in<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<Command> {
    let mut commands = Vec::new();
    for entry in entries {
        let Payload::Command(command) = &entry.payload else { continue };
        if let Ok(Proposal { action: Action::Run { batch, .. }, .. }) =
            Proposal::decode(command.clone())
        {
            commands.extend(batch.commands);
        }
    }
    commands
}

impl Order {
    /// Notes a command that a process has forwarded or has put into its log. Returns the name of a
    /// key that has to be deleted now.
    fn note_sent_on(&mut self, process: (usize, u64), command: &Command) -> Option<Key> {
        let (Command::Set { key, .. } | Command::Delete(key)) = command else { return None };
        let race = self.races.get_mut(&key.name[..])?;
        if (race.machine, race.epoch) != process {
            return None;
        }
        race.is_delete_sent_on |= matches!(command, Command::Delete(_));
        race.delete.is_none().then(|| key.clone())
    }

    /// Checks the replies of one turn. Returns the number of writes that were refused behind a hole.
    fn check_replies(&mut self, replies: &[(Ticket, Reply)]) -> usize {
        let mut refused_later = 0;
        for (ticket, reply) in
            replies.iter().filter(|(ticket, _)| ticket.connection >= FIRST_CONNECTION)
        {
            self.check_race(*ticket, reply);

            let Some(set) = self.pipelined.remove(ticket) else { continue };
            if let Some(hole) = set.follows_hole {
                assert!(matches!(reply, Reply::Error(..)), "{ticket:?} follows the hole {hole}");
                refused_later += 1;
            }

            let Reply::Error(kind, _) = reply else {
                let last = self.last_stored.entry(set.first_of_pipeline).or_default();
                *last = ticket.number.max(*last);
                continue;
            };
            self.first_of_pipeline.remove(&ticket.connection);
            if *kind != ErrorKind::NoLeader {
                continue;
            }

            let last_stored = self.last_stored.get(&set.first_of_pipeline);
            assert!(last_stored < Some(&ticket.number), "{last_stored:?} follows {ticket:?}");
            let later = self.pipelined.range_mut(*ticket..).map(|(_, later)| later);
            for later in later.take_while(|it| it.first_of_pipeline == set.first_of_pipeline) {
                later.follows_hole = Some(ticket.number);
            }
        }
        refused_later
    }

    fn check_race(&mut self, ticket: Ticket, reply: &Reply) {
        let is_in = |race: &&mut Race| race.set == ticket || race.delete == Some(ticket);
        let Some(race) = self.races.values_mut().find(is_in) else { return };
        let Reply::Answers(answers) = reply else { return };

        if race.set == ticket {
            race.is_stored = true;
        } else {
            race.has_delete_passed = answers[..] == [Answer::Integer(0)] && !race.is_delete_sent_on;
        }
        assert!(!(race.is_stored && race.has_delete_passed), "a DEL has overtaken {:?}", race.set);
    }
}

impl World {
    /// Sends the next SETs of a pipeline, and sometimes begins a race.
    pub fn send_in_order(&mut self) {
        if !self.has_faults {
            return;
        }
        let pause = self.within((MS, 150 * MS));
        self.after(pause, Event::Order);

        // Only a leader has entries that can be replaced.
        let random_machine = self.rng.random_range(0..self.machines.len());
        let leads = |&machine: &usize| {
            self.machines[machine].process.as_ref().is_some_and(|process| process.leads())
        };
        let mut machines = Vec::from_iter((0..self.machines.len()).filter(leads));
        machines.push(random_machine);
        for machine in machines {
            if self.machines[machine].process.is_some() {
                self.send_to_pipeline(machine);
            }
        }

        if self.machines[random_machine].process.is_some() && self.rng.random_bool(0.3) {
            self.begin_race(random_machine);
        }
    }

    fn send_to_pipeline(&mut self, machine: usize) {
        let number = self.next_number();
        let epoch = self.machines[machine].epoch;
        let connection =
            *self.order.connections.entry((machine, epoch)).or_insert(FIRST_CONNECTION + number);

        let ticket = Ticket { connection, number };
        let first_of_pipeline = *self.order.first_of_pipeline.entry(connection).or_insert(number);
        self.order
            .pipelined
            .insert(ticket, Pipelined { first_of_pipeline, ..Pipelined::default() });
        let set = Command::set(Key::new("in order"), number.to_string());
        self.input(machine, input_for(ticket, Batch::of(set)));
    }

    fn begin_race(&mut self, machine: usize) {
        let number = self.next_number();
        let set = Ticket { connection: FIRST_CONNECTION + number, number };
        let name = format!("race {number}");
        let race = Race {
            machine,
            epoch: self.machines[machine].epoch,
            set,
            delete: None,
            is_stored: false,
            is_delete_sent_on: false,
            has_delete_passed: false,
        };
        self.order.races.insert(name.clone().into_bytes(), race);
        self.input(machine, input_for(set, Batch::of(Command::set(Key::new(name), "set"))));
    }

    /// Looks at the effects of a turn.
    pub fn check_order(&mut self, machine: usize, effects: &Effects) {
        if self.order.connections.is_empty() {
            return;
        }

        let mut commands = Vec::new();
        for (_, message) in &effects.messages {
            let message = if let PeerMessage::PassOn(_, inner) = message { inner } else { message };
            let PeerMessage::Forward(forward) = message else { continue };
            let Request::Run { batch, .. } = &forward.request else { continue };
            commands.extend(batch.commands.iter().cloned());
        }
        commands.extend(commands_in(effects.write.iter().flat_map(|write| &write.entries)));

        // A leader with a busy disk sends an entry, and may commit it, before it writes it.
        for (_, message) in &effects.messages {
            let PeerMessage::Raft { envelope, .. } = message else { continue };
            let Message::Append(append) = &envelope.message else { continue };
            let is_delete = |command: &Command| matches!(command, Command::Delete(_));
            commands.extend(commands_in(&append.entries).into_iter().filter(is_delete));
        }

        let process = (machine, self.machines[machine].epoch);
        for command in commands {
            let Some(key) = self.order.note_sent_on(process, &command) else { continue };
            let number = self.next_number();
            let ticket = Ticket { connection: FIRST_CONNECTION + number, number };
            self.order.races.get_mut(&key.name[..]).unwrap().delete = Some(ticket);
            self.input(machine, input_for(ticket, Batch::of(Command::Delete(key))));
            self.trace.count("deletes behind a write in flight");
        }

        let refused = self.order.check_replies(&effects.replies);
        for _ in 0..refused {
            self.trace.count("writes refused behind a failed one");
        }
    }
}
