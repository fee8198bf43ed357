//! Clients that cache one key with CLIENT TRACKING, at all nodes.
//!
//! Each reads the key, and then writes it. Some send a further read behind the write without waiting.
//! When a client gets the reply to its write, its cache has to be empty, because it would otherwise
//! read the old value from there. The order of replies and pushes is that of a front end.

use std::collections::BTreeMap;

use raftcache::replica::group::{Effects, Input, Ticket};
use raftcache::request::tracking::{Mode, Note};
use raftcache::request::{Batch, Call, Command, Reply};
use rand::RngExt;

use super::collections::input_for;
use super::world::World;

/// The connection of the first client.
const FIRST: u64 = 1 << 25;

const KEY: &str = "cached";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// A read, with its number among the reads.
    Read(u64),
    Write,
}

#[derive(Debug)]
struct Slot {
    step: Step,
    /// Whether an invalidation precedes the reply.
    follows_invalidation: bool,
    /// Whether the request has succeeded, once it has a reply.
    is_done: Option<bool>,
}

#[derive(Debug, Default)]
struct Tracker {
    machine: usize,
    epoch: u64,
    has_cached: bool,
    requests: u64,
    reads: u64,
    /// The requests whose replies the client hasn't got, by their numbers.
    slots: BTreeMap<u64, Slot>,
}

#[derive(Default)]
pub struct Trackers {
    open: BTreeMap<u64, Tracker>,
    count: u64,
}

impl World {
    /// Lets the client of a machine send its next requests, or opens its connection.
    pub fn use_cache(&mut self, machine: usize) {
        let epoch = self.machines[machine].epoch;
        self.trackers
            .open
            .retain(|_, tracker| tracker.machine != machine || tracker.epoch == epoch);
        let found = self.trackers.open.iter().find(|(_, tracker)| tracker.machine == machine);
        let Some((&connection, tracker)) = found else {
            return self.connect_tracker(machine, epoch);
        };
        if !tracker.slots.is_empty() {
            return;
        }

        if !tracker.has_cached {
            self.send_tracked_read(connection);
        }
        if self.trackers.open[&connection].has_cached || self.rng.random_bool(0.5) {
            self.send_step(connection, Step::Write, &["HINCRBY", KEY, "n", "1"]);
            if self.rng.random_bool(0.5) {
                self.send_tracked_read(connection);
            }
        }
    }

    fn connect_tracker(&mut self, machine: usize, epoch: u64) {
        if !self.runs(self.shard, (machine, epoch)) {
            return;
        }

        let connection = FIRST + self.trackers.count;
        self.trackers.count += 1;
        self.trackers.open.insert(connection, Tracker { machine, epoch, ..Default::default() });
        self.input(machine, Input::Track(connection, Note::Mode(Some(Mode::default()))));
    }

    fn send_tracked_read(&mut self, connection: u64) {
        let tracker = self.trackers.open.get_mut(&connection).unwrap();
        tracker.reads += 1;
        let number = tracker.reads;
        let machine = tracker.machine;

        self.input(machine, Input::Track(connection, Note::Read(number, Some(vec![KEY.into()]))));
        self.send_step(connection, Step::Read(number), &["HGET", KEY, "n"]);
    }

    fn send_step(&mut self, connection: u64, step: Step, args: &[&str]) {
        let tracker = self.trackers.open.get_mut(&connection).unwrap();
        tracker.requests += 1;
        let ticket = Ticket { connection, number: tracker.requests };
        let slot = Slot { step, follows_invalidation: false, is_done: None };
        tracker.slots.insert(ticket.number, slot);

        let machine = tracker.machine;
        let batch = Batch::of(Command::Call(Call::parse(11, args).unwrap()));
        self.input(machine, input_for(ticket, batch));
    }

    /// Takes the invalidations, replies and closed connections of a turn.
    pub fn tell_trackers(&mut self, machine: usize, effects: &Effects) {
        let open = &mut self.trackers.open;
        let mut notes = Vec::new();
        for &connection in &effects.closed {
            if open.remove(&connection).is_some() {
                notes.push(Input::ConnectionClosed { connection });
            }
        }

        for push in &effects.pushes {
            let (Some(number), Some(to)) = (push.precedes, push.to.first()) else { continue };
            let Some(tracker) = open.get_mut(to) else { continue };
            let is_first = tracker.slots.keys().next().is_none_or(|first| number <= *first);
            match tracker.slots.get_mut(&number) {
                Some(slot) if !is_first => slot.follows_invalidation = true,
                _ => tracker.has_cached = false,
            }
        }

        for (ticket, reply) in &effects.replies {
            let Some(tracker) = open.get_mut(&ticket.connection) else { continue };
            let slot = tracker.slots.get_mut(&ticket.number).unwrap();
            slot.is_done = Some(matches!(reply, Reply::Answers(_)));

            // The client gets the replies in the order of its requests.
            while let Some(first) =
                tracker.slots.first_entry().filter(|slot| slot.get().is_done.is_some())
            {
                let Slot { step, follows_invalidation, is_done } = first.remove();
                tracker.has_cached &= !follows_invalidation;
                match step {
                    Step::Read(number) => {
                        tracker.has_cached |= is_done == Some(true);
                        notes.push(Input::Track(ticket.connection, Note::Replied(number)));
                    }
                    Step::Write if is_done == Some(true) => {
                        assert!(
                            !tracker.has_cached,
                            "a write is acknowledged before its invalidation"
                        );
                        self.trace.count("writes of tracking clients");
                    }
                    Step::Write => {}
                }
            }
        }

        for note in notes {
            self.input(machine, note);
        }
    }
}
