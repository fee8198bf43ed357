//! Clients that mix all kinds of requests on a few keys: pipelines, transactions with and without WATCH,
//! scripts, conditions on versions, flushes and blocking commands. Only the oracle checks their replies.
//!
//! They all act within a few milliseconds of each other, so that their requests meet in the log. Half of
//! them have a real front end. After an UNKNOWN, a further client reads the key at the same node.

mod connection;
mod requests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Batch, Key, Reply, Value};
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::front_ends::{self, Addressed, FrontEnd};
use super::oracle::{Connection, Outcome, Role};
use super::plan::{MS, SECOND};
use super::world::{Event, World};
use connection::{Direct, Resp, first_key};
use requests::{Generator, Kind, Request};

/// The kinds of events that have to happen in seeds with these clients.
pub const EVENT_KINDS: [&str; 19] = [
    "conditions on versions",
    "flushes",
    "looks through a front end after UNKNOWN",
    "oracle: EXECs that passed after WATCH",
    "oracle: guards that failed",
    "oracle: reads",
    "oracle: reads of several commands",
    "oracle: requests that waited for the commit of an unknown write",
    "oracle: scripts with an entry",
    "oracle: scripts without an entry",
    "oracle: writes with an entry",
    "oracle: writes without an entry",
    "pipelines of reads that waited as bytes",
    "replies through a front end",
    "replies to blocking XREAD",
    "replies to plain XREAD",
    "stalled links",
    "waiters that were served after the faults",
    "watches beside an entry of several turns",
];

const CLIENTS: usize = 8;

/// The connections of the clients without a front end begin here.
const FIRST_DIRECT_CONNECTION: u64 = 1 << 55;

/// The database that no other kind of client uses, so that it can be flushed.
const OWN_DATABASE: u8 = 5;

/// For this long before the faults end, each burst adds a client that blocks until after them.
const LAST_BURSTS_US: u64 = 3 * SECOND;

/// The request timeout of the nodes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The keys that a client uses.
#[derive(Clone)]
struct Keyspace {
    db: u8,
    /// The prefixes of the keys.
    tags: Vec<String>,
}

enum Protocol {
    Direct(Direct),
    Resp(Box<Resp>),
}

/// The next thing that a client does once it has all replies.
enum Intent {
    /// It sends a random pipeline.
    Any,
    /// It sends the EXEC for its WATCH, whose keys have this tag.
    Exec {
        tag: String,
    },
    /// It reads the key of a write that has ended with UNKNOWN, and then closes.
    Look(Key),
    /// It blocks until after the faults, and then closes.
    Wait,
    Close,
}

struct Client {
    shard: usize,
    machine: usize,
    epoch: u64,
    keyspace: Keyspace,
    protocol: Protocol,
    intent: Intent,
    /// The requests without a reply, by their numbers.
    in_flight: BTreeMap<u64, Request>,
    last_number: u64,
}

impl Client {
    fn has_in_flight(&self, kind: Kind) -> bool {
        self.in_flight.values().any(|request| request.kind == kind)
    }
}

#[derive(Default)]
pub struct MixedClients {
    by_connection: BTreeMap<u64, Client>,
    /// The time at which the faults end; `None` before the first burst.
    faults_end_us: Option<u64>,
}

impl World {
    /// The keyspaces of these clients. Only database 0 is divided among shards.
    fn keyspaces(&self) -> Vec<Keyspace> {
        let own = Keyspace { db: OWN_DATABASE, tags: vec![String::new()] };
        if !self.plan.has_shards() {
            return vec![own];
        }
        let sharded = Keyspace { db: 0, tags: ["x", "y"].map(|group| self.plan.tag(group)).into() };
        vec![own, sharded.clone(), sharded]
    }

    /// Replaces the clients that have gone, lets all of them act soon, and plans the next such burst.
    pub fn send_mixed_burst(&mut self) {
        if !self.has_faults || !self.plan.has_mixed_clients {
            return;
        }
        let pause = self.within((MS, 600 * MS));
        self.after(pause, Event::MixedBurst);

        for _ in self.mixed.by_connection.len()..CLIENTS {
            self.connect_mixed_anywhere(Intent::Any);
        }
        let faults_end_us =
            self.mixed.faults_end_us.get_or_insert(self.now + self.plan.faults_us());
        if self.now + LAST_BURSTS_US >= *faults_end_us {
            self.connect_mixed_anywhere(Intent::Wait);
        }

        for connection in Vec::from_iter(self.mixed.by_connection.keys().copied()) {
            for _ in 0..self.rng.random_range(1..3) {
                let delay = self.within((1, 20 * MS));
                self.after(delay, Event::MixedClient(connection));
            }
        }
    }

    fn connect_mixed_anywhere(&mut self, intent: Intent) {
        let machine = self.enter_any_machine();
        let keyspace = self.keyspaces().choose(&mut self.rng).unwrap().clone();
        let has_front_end = self.rng.random_bool(0.5);
        self.connect_mixed(machine, keyspace, has_front_end, intent);
    }

    /// Connects a new client, and returns its connection. Returns `None` if the node is down.
    fn connect_mixed(
        &mut self,
        machine: usize,
        keyspace: Keyspace,
        has_front_end: bool,
        intent: Intent,
    ) -> Option<u64> {
        let epoch = self.machines[machine].process.as_ref()?.epoch;
        let mut connection = FIRST_DIRECT_CONNECTION + self.next_number();
        let mut protocol = Protocol::Direct(Direct::default());
        if has_front_end {
            connection = front_ends::CONNECTIONS.start + self.next_number();
            let front_end = FrontEnd::new(connection, REQUEST_TIMEOUT);
            protocol = Protocol::Resp(Box::new(Resp { front_end, replies: VecDeque::new() }));
        }

        let handshake = Request::handshake(keyspace.db);
        let client = Client {
            shard: self.shard,
            machine,
            epoch,
            keyspace,
            protocol,
            intent,
            in_flight: BTreeMap::new(),
            last_number: 0,
        };
        self.mixed.by_connection.insert(connection, client);
        if has_front_end {
            self.send_mixed(connection, vec![handshake]);
        }
        Some(connection)
    }

    /// Enters the shard of a client. Returns false if the client has gone, or its node has.
    fn enter_mixed(&mut self, connection: u64) -> bool {
        let Some(client) = self.mixed.by_connection.get(&connection) else { return false };
        if !self.runs(client.shard, (client.machine, client.epoch)) {
            self.mixed.by_connection.remove(&connection);
            return false;
        }
        self.enter(client.shard);
        true
    }

    /// Lets a client send its next requests, or close its connection.
    pub fn mixed_client_acts(&mut self, connection: u64) {
        if !self.enter_mixed(connection) || !self.has_faults {
            return;
        }
        let number = self.next_number();
        let client =
            self.mixed.by_connection.get_mut(&connection).expect("the client is connected");
        let is_idle = client.in_flight.is_empty();

        let chance_to_close = if client.has_in_flight(Kind::Blocking) { 0.1 } else { 0.01 };
        let is_done = is_idle && matches!(client.intent, Intent::Close);
        if is_done || self.rng.random_bool(chance_to_close) {
            let machine = client.machine;
            self.mixed.by_connection.remove(&connection);
            return self.input(machine, Input::ConnectionClosed { connection });
        }

        // Further reads may arrive while the first ones wait, and then need a read index of their own.
        let may_add_reads = matches!(client.intent, Intent::Any)
            && client.in_flight.len() < 8
            && client.in_flight.values().all(|request| request.kind == Kind::Single);
        let Keyspace { db, tags } = &client.keyspace;
        let mut generator = Generator { rng: &mut self.rng, tags, number, values: 0 };
        let requests = match &client.intent {
            _ if !is_idle && may_add_reads => generator.reads(),
            _ if !is_idle => return,
            Intent::Any => {
                let knows_versions = matches!(client.protocol, Protocol::Direct(_));
                generator.pipeline(knows_versions, *db == OWN_DATABASE)
            }
            Intent::Exec { tag } => {
                let mut generator = Generator { tags: std::slice::from_ref(tag), ..generator };
                vec![generator.transaction(Kind::WatchedTransaction)]
            }
            Intent::Look(key) => {
                self.trace.count("looks through a front end after UNKNOWN");
                generator.look_at(key)
            }
            Intent::Wait => vec![generator.long_wait()],
            Intent::Close => unreachable!("an idle client with this intent has closed"),
        };

        let is_last = matches!(client.intent, Intent::Look(_) | Intent::Wait);
        client.intent = if is_last { Intent::Close } else { Intent::Any };
        self.send_mixed(connection, requests);
    }

    fn send_mixed(&mut self, connection: u64, requests: Vec<Request>) {
        let client =
            self.mixed.by_connection.get_mut(&connection).expect("the client is connected");
        let machine = client.machine;
        let db = client.keyspace.db;

        let mut inputs = Vec::new();
        for request in requests {
            client.last_number += 1;
            let ticket = Ticket { connection, number: client.last_number };
            self.trace.log(self.now, || format!("{ticket:?} at n{}: {request:?}", machine + 1));
            match &mut client.protocol {
                Protocol::Direct(direct) => inputs.push(direct.input_for(ticket, db, &request)),
                Protocol::Resp(resp) => resp.send(&request),
            }

            // The oracle sees the inputs of a router by itself, but not the bytes in a socket.
            if front_ends::is_theirs(connection) && request.kind != Kind::Handshake {
                let role = match request.kind {
                    Kind::Watch => Role::Watch,
                    Kind::WatchedTransaction => Role::WatchedExec,
                    _ => Role::None,
                };
                let own = Connection { process: client.epoch, number: connection };
                let batch = Batch::all(request.commands(db));
                let steps = self.oracle.log.len();
                self.oracle.history.note_call(own, ticket.number, &batch, role, steps, self.now);
            }
            client.in_flight.insert(ticket.number, request);
        }

        for input in inputs {
            self.input(machine, input);
        }
        self.run_mixed_front_end(connection);
    }

    /// Gives the front ends of a node the outputs of its turn, and runs those that have work.
    pub fn serve_mixed_clients(&mut self, epoch: u64, outputs: Vec<Addressed>) {
        for Addressed { connection, output } in outputs {
            if let Some(client) = self.mixed.by_connection.get_mut(&connection)
                && let Protocol::Resp(resp) = &mut client.protocol
            {
                resp.front_end.outputs.push(output);
            }
        }

        let mut busy = Vec::new();
        for (&connection, client) in
            self.mixed.by_connection.iter().filter(|(_, client)| client.epoch == epoch)
        {
            let process = self.machines[client.machine].process.as_ref();
            let is_applying = process.is_some_and(|node| node.router.group().fsm().is_applying());
            if is_applying && matches!(client.intent, Intent::Exec { .. }) {
                self.trace.count("watches beside an entry of several turns");
            }
            if !client.in_flight.is_empty() {
                busy.push(connection);
            }
        }
        for connection in busy {
            self.run_mixed_front_end(connection);
        }
    }

    /// Runs the front end of a client, if it has one, and takes the replies.
    pub fn run_mixed_front_end(&mut self, connection: u64) {
        if !self.enter_mixed(connection) {
            return;
        }
        let client =
            self.mixed.by_connection.get_mut(&connection).expect("the client is connected");
        let Protocol::Resp(resp) = &mut client.protocol else { return };
        let number = client.machine;
        let machine = &mut self.machines[number];
        let process = machine.process.as_mut().expect("the node runs");

        // The front end shares the thread of its router, so it continues after the next turn.
        if process.paused.is_some() {
            return self.wake(number, self.now + 1);
        }
        let round = resp.front_end.run(process, machine.clock.read(self.now), self.now);

        let mut finished = Vec::new();
        resp.replies.extend(round.replies);
        for (&number, request) in &client.in_flight {
            let Some(outcome) = resp.take_outcome(request) else { break };
            finished.push((Ticket { connection, number }, outcome));
        }
        let own = Connection { process: client.epoch, number: connection };

        for input in round.inputs {
            self.input(number, input);
        }
        if round.needs_turn {
            self.wake(number, self.now + 1);
        }
        if let Some(wake_us) = round.wake_us {
            self.after(wake_us - self.now, Event::MixedFrontEnd(connection));
        }
        if round.has_served_waiting_bytes {
            self.trace.count("pipelines of reads that waited as bytes");
        }

        for (ticket, outcome) in finished {
            self.trace.count("replies through a front end");
            self.finish_mixed(ticket, &outcome);
            let steps = self.oracle.log.len();
            self.oracle.history.note_outcome(own, ticket.number, outcome, steps, self.now);
        }
    }

    /// Takes a reply of a router to a client without a front end.
    pub fn mixed_reply(&mut self, ticket: Ticket, reply: &Reply) {
        let Some(client) = self.mixed.by_connection.get_mut(&ticket.connection) else { return };
        if let (Protocol::Direct(direct), Reply::Answers(answers)) = (&mut client.protocol, reply) {
            let commands = client.in_flight[&ticket.number].commands(client.keyspace.db);
            direct.note_versions(&commands, answers);
        }
        self.finish_mixed(ticket, &Outcome::of(reply));
    }

    /// Lets a client react to the outcome of a request.
    fn finish_mixed(&mut self, ticket: Ticket, outcome: &Outcome) {
        self.trace.log(self.now, || format!("{ticket:?} gets {outcome:?}"));
        let client =
            self.mixed.by_connection.get_mut(&ticket.connection).expect("the client is connected");
        let request = client.in_flight.remove(&ticket.number).expect("a request has one reply");
        let keyspace = client.keyspace.clone();
        let machine = client.machine;

        // A connection whose WATCH has failed would fail its next transaction, whichever that is.
        let is_preparation = matches!(request.kind, Kind::Handshake | Kind::Watch);
        if is_preparation && !outcome.is_checked() {
            client.intent = Intent::Close;
            return;
        }
        if request.kind == Kind::Watch {
            let tag = keyspace.tags.iter().find(|tag| request.lines[0][1].starts_with(*tag));
            client.intent = Intent::Exec { tag: tag.expect("each key has a tag").clone() };
        }
        if is_preparation {
            let longest = if request.kind == Kind::Watch { 200 * MS } else { MS };
            let pause = self.within((1, longest));
            return self.after(pause, Event::MixedClient(ticket.connection));
        }

        if *outcome == Outcome::Unknown
            && let Some(key) = request.commands(keyspace.db).iter().find_map(first_key)
        {
            let has_front_end = true;
            self.connect_mixed(machine, keyspace, has_front_end, Intent::Look(key));
        }
        if outcome.is_checked() {
            self.count_mixed(&request, outcome);
        }
    }

    fn count_mixed(&mut self, request: &Request, outcome: &Outcome) {
        let has_element = outcome.values() != [Value::Null];
        let situation = match (request.kind, request.lines[0][0].as_str()) {
            (Kind::SetIfVersion | Kind::GuardedBatch, _) => "conditions on versions",
            (Kind::Blocking, _) if has_element && !self.has_faults => {
                "waiters that were served after the faults"
            }
            (Kind::Blocking, "XREAD") if has_element => "replies to blocking XREAD",
            (Kind::Single, "XREAD") if has_element => "replies to plain XREAD",
            (_, "FLUSHDB") => "flushes",
            _ => return,
        };
        self.trace.count(situation);
    }

    /// In most seeds, writes an element for every waiter. The cluster has to be healthy.
    pub fn feed_mixed_waiters(&mut self) {
        if !self.plan.has_mixed_clients || self.rng.random_bool(0.25) {
            return;
        }
        let Some(leader) = self.leader() else { return };

        for keyspace in self.keyspaces() {
            let mut requests = Vec::new();
            for tags in keyspace.tags.chunks(1) {
                let number = self.next_number();
                requests
                    .extend(Generator { rng: &mut self.rng, tags, number, values: 0 }.elements());
            }

            let has_front_end = false;
            let connection = self.connect_mixed(leader, keyspace, has_front_end, Intent::Close);
            self.send_mixed(connection.expect("the leader runs"), requests);
        }
    }
}
