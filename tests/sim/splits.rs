//! Clients that write and read two keys of different slots in one command, which their node splits.
//!
//! Each MSET has keys of its own. An acknowledged one has to have set both, and a refused one
//! neither.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Answer, Batch, Command, Consistency, ErrorKind, Key, Reply, Request};
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::plan::{MS, SECOND};
use super::world::{Event, World};

/// Each request has a connection with this number plus its own.
const SPLITS: u64 = 1 << 54;

#[derive(Default)]
pub struct Splits {
    /// The MSETs by their numbers, each with whether it has set its keys, once that is known.
    writes: BTreeMap<u64, Option<bool>>,
    /// The MGETs without a result, each with the number of the MSET whose keys it reads.
    reads: BTreeMap<u64, u64>,
    /// The MSETs whose keys the final check has not read yet.
    unread: BTreeSet<u64>,
}

impl Splits {
    /// The MSETs whose outcome is known.
    fn settled(&self) -> impl Iterator<Item = u64> {
        self.writes.iter().filter(|(_, is_set)| is_set.is_some()).map(|(&write, _)| write)
    }
}

fn keys_of(write: u64) -> [Key; 2] {
    ["left", "right"].map(|side| Key::new(format!("{side}{write}")))
}

impl World {
    pub fn send_split_request(&mut self) {
        if !self.has_faults {
            return;
        }

        let machine = self.enter_any_machine();
        let chosen = self.splits.settled().choose(&mut self.rng);
        if let Some(write) = chosen
            && self.rng.random_bool(0.4)
        {
            self.read_split(machine, write);
        } else {
            let number = self.next_number();
            self.splits.writes.insert(number, None);
            let commands = keys_of(number).map(|key| Command::set(key, "v"));
            self.send_split(machine, number, "mset", commands);
        }

        let longest = if self.shards.map().moving.is_some() { 150 * MS } else { 600 * MS };
        let pause = self.within((MS, longest));
        self.after(pause, Event::Split);
    }

    fn read_split(&mut self, machine: usize, write: u64) {
        let number = self.next_number();
        self.splits.reads.insert(number, write);
        self.send_split(machine, number, "mget", keys_of(write).map(Command::Get));
    }

    fn send_split(&mut self, machine: usize, number: u64, name: &str, commands: [Command; 2]) {
        let calls = Calls::One(find_declaration(name.as_bytes()).unwrap());
        let auth = AuthContext { calls, ..AuthContext::default() };
        let batch = Batch::all(commands.into());
        let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
        let ticket = Ticket { connection: SPLITS + number, number };
        self.input(machine, Input::Request { ticket, request, auth });
    }

    pub fn split_reply(&mut self, Ticket { connection, number }: Ticket, reply: &Reply) {
        if connection != SPLITS + number {
            return;
        }

        if let Some(is_set) = self.splits.writes.get_mut(&number) {
            *is_set = match reply {
                Reply::Error(ErrorKind::Unknown, _) => None,
                Reply::Error(..) => Some(false),
                _ => Some(true),
            };
            return;
        }

        let write = self.splits.reads.remove(&number).unwrap();
        let is_set = self.splits.writes[&write].unwrap();
        if let Reply::Answers(answers) = reply {
            self.trace.count("split reads");
            let found = Vec::from_iter(
                answers.iter().map(|answer| matches!(answer, Answer::Item(Some(_)))),
            );
            assert_eq!(found, [is_set; 2], "an MGET contradicts the reply to its MSET");
            self.splits.unread.remove(&write);
        }
    }

    /// Reads the keys of all writes whose outcome is known. The cluster has to be healthy.
    pub fn check_splits(&mut self) {
        self.enter(0);
        self.splits.unread = self.splits.settled().collect();

        // A read can still fail, because leadership may change once or twice.
        for _ in 0..10 {
            for write in self.splits.unread.clone() {
                self.read_split(self.leader().unwrap_or(0), write);
            }
            if self.run_until(self.now + SECOND, |world| world.splits.unread.is_empty()) {
                return;
            }
        }
        panic!("the keys of these MSETs can't be read: {:?}", self.splits.unread);
    }
}
