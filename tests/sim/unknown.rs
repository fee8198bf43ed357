//! Clients that do what the manual says after UNKNOWN: they look at the key, at the same node.
//!
//! Each write creates a key of its own. If its client is told that the key is absent, the write must
//! never take effect. Writes and looks are plain commands or scripts.

use std::collections::BTreeMap;

use raftcache::replica::group::Ticket;
use raftcache::request::{Answer, Batch, Call, Command, ErrorKind, Key, Reply, Request, Value};
use rand::RngExt;

use super::collections::{call, input_for, script};
use super::plan::MS;
use super::world::{Event, World};

/// The connections of these clients begin here.
const FIRST_CONNECTION: u64 = 1 << 50;

const WRITE: &str = "return redis.call('RPUSH', KEYS[1], 1)";
const LOOK: &str = "return redis.call('LLEN', KEYS[1])";

/// A client with one write.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    /// The connection of its write, which also names its key.
    id: u64,
    shard: usize,
    machine: usize,
    epoch: u64,
    /// Whether its present request certainly changes nothing.
    only_reads: bool,
}

#[derive(Default)]
pub struct Unknown {
    waiting: BTreeMap<Ticket, Client>,
    /// The writes whose clients have found no key.
    absent: Vec<u64>,
}

fn key_of(id: u64) -> String {
    format!("u{}", id - FIRST_CONNECTION)
}

impl World {
    /// Lets a new client send its write.
    pub fn write_once(&mut self) {
        if !self.has_faults {
            return;
        }
        let pause = self.within((MS, 150 * MS));
        self.after(pause, Event::WriteOnce);

        let machine = self.enter_any_machine();
        let id = FIRST_CONNECTION + self.next_number();
        let epoch = self.machines[machine].epoch;
        let command = match self.rng.random_bool(0.5) {
            true => script(WRITE, &[&key_of(id)]),
            false => call(&format!("RPUSH {} 1", key_of(id))),
        };
        let client = Client { id, shard: self.shard, machine, epoch, only_reads: false };
        self.send_for(client, id, command);
    }

    /// Lets a client look at its key, on a new connection.
    pub fn look_after_unknown(&mut self, client: Client) {
        let key = key_of(client.id);
        let (command, only_reads) = match self.rng.random_range(0..4) {
            0 => (call(&format!("LLEN {key}")), true),
            1 => (Command::Call(Call::parse(0, &["EVAL_RO", LOOK, "1", &key]).unwrap()), true),
            2 => (script(LOOK, &[&key]), false),
            _ => (call(&format!("RPUSHX {key} 2")), false),
        };
        let connection = FIRST_CONNECTION + self.next_number();
        self.send_for(Client { only_reads, ..client }, connection, command);
    }

    fn send_for(&mut self, client: Client, connection: u64, command: Command) {
        if self.runs(client.shard, (client.machine, client.epoch)) {
            let ticket = Ticket { connection, number: 0 };
            self.unknown.waiting.insert(ticket, client);
            self.enter(client.shard);
            self.input(client.machine, input_for(ticket, Batch::of(command)));
        }
    }

    pub fn unknown_reply(&mut self, ticket: Ticket, reply: &Reply) {
        let Some(client) = self.unknown.waiting.remove(&ticket) else { return };
        self.trace.log(self.now, || format!("{}: {ticket:?} gets {reply:?}", key_of(client.id)));

        let is_unknown = matches!(reply, Reply::Error(ErrorKind::Unknown, _));
        if ticket.connection == client.id {
            if is_unknown {
                self.after(1, Event::LookAfterUnknown(client));
            }
            return;
        }

        assert!(
            !(is_unknown && client.only_reads),
            "a read of {} gets {reply:?}",
            key_of(client.id)
        );
        match reply {
            Reply::Answers(answers) => {
                self.trace.count("looks after UNKNOWN");
                if answers[0] == Answer::Value(Value::Integer(0)) {
                    self.unknown.absent.push(client.id);
                }
            }
            _ if self.has_faults => self.after(100 * MS, Event::LookAfterUnknown(client)),
            _ => {}
        }
    }

    /// Checks that no write has taken effect after its client had found no key.
    pub fn check_unknown_writes(&mut self) {
        for key in std::mem::take(&mut self.unknown.absent).into_iter().map(key_of) {
            let found = self.insist(0, Request::run(Command::Exists(Key::new(key.clone()))));
            assert_eq!(found, [Answer::Integer(0)], "{key} was written after it was found absent");
        }
    }
}
