//! The clients. Each one has a connection to one node, and one request at a time. It sends requests
//! in bursts. If it gets no answer, it opens a new connection. A write that belongs to a session is
//! then sent again. The checkers use the requests and the replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftcache::acl::AuthContext;
use raftcache::fsm::{self, Origin, Proposal};
use raftcache::raft::{Entry, Payload};
use raftcache::replica::group::{Input, PeerMessage, Ticket};
use raftcache::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Expiry, Item, Key, Reply, Request,
    SessionStamp,
};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::checkers::linearizability::{Action, History, Operation, Value};
use super::checkers::{atomicity, stale, ttl};
use super::collections::{as_for_string, call, write_pair};
use super::plan::{MS, Plan, SECOND};
use super::world::{Event, World};

/// The keys of single commands.
const REGISTERS: [&str; 4] = ["r0", "r1", "r2", "r3"];

/// Two keys that are always written and read together.
const PAIR: [&str; 2] = ["p0", "p1"];

/// The key that clients increment.
const COUNTER: &str = "c";

/// The key with a TTL.
const MORTAL: &str = "t";

/// How long a client waits for a reply. This is a little longer than a node may take.
const TIMEOUT_US: u64 = 3200 * MS;

/// How long a node may take to reply, including a turn.
const ANSWERED_WITHIN_US: u64 = 3100 * MS;

/// A request of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Act {
    OpenSession,
    Get(&'static str),
    Set(&'static str, Value),
    Delete(&'static str),
    /// Sets the second value if the key has the first one.
    Swap(&'static str, Value, Value),
    Increment,
    WritePair(Value),
    ReadPair,
    /// Sets a value with a TTL in milliseconds.
    SetMortal(Value, u64),
    GetMortal,
    DeleteMortal,
    GetStale(&'static str),
}

impl Act {
    fn is_write(&self) -> bool {
        !matches!(
            self,
            Self::Get(_) | Self::ReadPair | Self::GetMortal | Self::GetStale(_) | Self::OpenSession
        )
    }
}

/// A request without a reply yet.
#[derive(Debug, Clone)]
struct Waiting {
    ticket: Ticket,
    act: Act,
    /// When it was sent for the first time: its place in the order of events, and the time.
    called_at: u64,
    called_us: u64,
    /// The time at which the node received it.
    delivered_us: Option<u64>,
    /// Whether it was sent before, without a known outcome.
    is_retry: bool,
    delay: Delay,
}

/// What the simulator has seen of a write that may wait beyond its deadline.
#[derive(Debug, Clone, Copy, Default)]
struct Delay {
    /// The id with which its node has last forwarded it.
    forward_id: Option<u64>,
    /// When the leader last told its node that it is committed.
    noticed_us: Option<u64>,
    /// Whether it was known to be committed when the client's timeout had passed.
    was_extended: bool,
    /// Whether the reply is on its way to the client, after the write has waited for it.
    is_answered: bool,
}

/// The replies to all clients, for the checkers.
#[derive(Default)]
pub struct Told {
    pub history: History,
    pub mortal: Vec<ttl::Event>,
    pub stale: Vec<stale::Seen>,
    /// The results of acknowledged increments, and the number of those with an unknown outcome.
    pub increments: Vec<i64>,
    pub unknown_increments: usize,
    /// The versions of each key, each after its place in the order of events.
    versions: BTreeMap<&'static str, Vec<(u64, u64)>>,
}

pub struct Client {
    shard: usize,
    /// The machine that it is connected to, and the number of the process.
    at: Option<(usize, u64)>,
    connection: u64,
    /// Whether that connection is one at the cluster port.
    knows_slots: bool,
    waiting: Option<Waiting>,
    /// A request with an unknown outcome that can be repeated, because it belongs to a session.
    unknown_outcome: Option<Waiting>,
    has_session: bool,
    session: Option<u64>,
    sequence: u64,
    burst: u32,
    seen: BTreeMap<&'static str, Value>,
    /// Whether it starts no new requests.
    pub resting: bool,
    /// The time of its next request.
    acts_at: u64,
    /// The number of spaces that are appended to each value.
    padding_bytes: usize,
    has_collections: bool,
}

impl Client {
    pub fn new(rng: &mut Xoshiro256PlusPlus, plan: &Plan) -> Self {
        Self {
            shard: 0,
            at: None,
            connection: 0,
            knows_slots: false,
            waiting: None,
            unknown_outcome: None,
            has_session: rng.random_bool(0.4),
            session: None,
            sequence: 1,
            burst: 0,
            seen: BTreeMap::new(),
            resting: false,
            acts_at: 0,
            padding_bytes: plan.padding_bytes,
            has_collections: plan.has_collections,
        }
    }

    /// The request that waits for a reply from this process.
    pub fn waits_for(&self, machine: usize, epoch: u64) -> Option<Ticket> {
        let waiting = self.waiting.as_ref().filter(|_| self.at == Some((machine, epoch)))?;
        Some(waiting.ticket)
    }

    pub fn is_done(&self) -> bool {
        self.waiting.is_none() && self.unknown_outcome.is_none()
    }

    fn set_session(&mut self, session: Option<u64>) {
        self.session = session;
        self.sequence = 1;
    }

    fn stamp(&self, act: &Act) -> Option<SessionStamp> {
        let sequence = self.sequence;
        self.session.filter(|_| act.is_write()).map(|session| SessionStamp { session, sequence })
    }

    fn request(&self, act: &Act, plan: &Plan) -> Request {
        let tagged = |name: &str| plan.tag(if PAIR.contains(&name) { "p" } else { name }) + name;
        let key = |name: &str| Key::new(tagged(name));
        let get = |name: &&'static str| Command::Get(key(name));
        let text = |value: Value| format!("{value}{:1$}", "", self.padding_bytes).into();
        let set = |name: &'static str, value: Value, expiry, condition| Command::Set {
            key: key(name),
            value: text(value),
            expiry,
            condition,
        };
        let plain = |name, value| set(name, value, Expiry::Never, Condition::Always);

        let commands = match act {
            Act::OpenSession => return Request::OpenSession,
            Act::Get(name) | Act::GetStale(name) => vec![get(name)],
            Act::Set(name, value) => vec![plain(name, *value)],
            Act::Delete(name) => vec![Command::Delete(key(name))],
            Act::Swap(name, old, new) => {
                vec![set(name, *new, Expiry::Never, Condition::IfValue(text(*old)))]
            }
            Act::Increment if self.has_collections => {
                vec![call(&format!("RPUSH {} {:040}", tagged(COUNTER), self.connection))]
            }
            Act::WritePair(value) if plan.has_absolute_expiry => {
                let expire = Command::Expire { key: key("absent"), expiry: Expiry::AtMs(1) };
                PAIR.iter().map(|name| plain(name, *value)).chain([expire]).collect()
            }
            Act::WritePair(value) if self.has_collections => {
                write_pair(PAIR, *value, &plan.tag("p"), plan.first_format())
            }
            Act::ReadPair if self.has_collections => {
                PAIR.map(|name| call(&format!("HGETALL {}", tagged(name)))).into()
            }
            Act::Increment => vec![Command::Increment { key: key(COUNTER), by: 1 }],
            Act::WritePair(value) => PAIR.iter().map(|name| plain(name, *value)).collect(),
            Act::ReadPair => PAIR.iter().map(get).collect(),
            Act::SetMortal(value, ms) => {
                vec![set(MORTAL, *value, Expiry::AfterMs(*ms), Condition::Always)]
            }
            Act::GetMortal => vec![get(&MORTAL)],
            Act::DeleteMortal => vec![Command::Delete(key(MORTAL))],
        };

        let stale = matches!(act, Act::GetStale(_)) && !self.knows_slots;
        Request::Run {
            batch: Batch::all(commands),
            consistency: if stale { Consistency::Stale } else { Consistency::Linearizable },
            session: self.stamp(act),
        }
    }
}

/// The key with a TTL.
pub fn mortal() -> Key {
    Key::new(MORTAL)
}

/// The number that a value contains.
pub fn number(bytes: &Bytes) -> Value {
    let text = std::str::from_utf8(bytes).expect("only numbers are written");
    text.trim_end().parse().expect("only numbers are written")
}

fn found(answer: &Answer) -> Option<&Item> {
    match answer {
        Answer::Item(item) => item.as_ref(),
        other => panic!("unexpected answer to a GET: {other:?}"),
    }
}

impl World {
    /// The client that has sent a request.
    pub fn client_of(&self, ticket: Ticket) -> Option<usize> {
        let number = (ticket.connection >> 32).checked_sub(1)? as usize;
        (number < self.clients.len()).then_some(number)
    }

    /// The auth context of a request. At the cluster port, READONLY is a mark and no consistency.
    pub fn claim_of(&self, ticket: Ticket) -> AuthContext {
        let client = self.client_of(ticket).map(|number| &self.clients[number]);
        let waiting =
            client.filter(|client| client.knows_slots).and_then(|client| client.waiting.as_ref());
        let follows_readonly = matches!(waiting, Some(Waiting { act: Act::GetStale(_), .. }));
        AuthContext { follows_readonly, ..self.usual_claim() }
    }

    pub fn client_delivered(&mut self, ticket: Ticket) {
        let now = self.now;
        let Some(client) = self.client_of(ticket) else { return };
        if let Some(waiting) = &mut self.clients[client].waiting
            && waiting.ticket == ticket
        {
            waiting.delivered_us = Some(now);
        }
    }

    pub fn client_later(&mut self, client: usize, delay_us: u64) {
        self.clients[client].acts_at = self.now + delay_us;
        self.after(delay_us, Event::Client { client });
    }

    /// Lets all idle clients send requests soon.
    pub fn wake_clients(&mut self, within_us: u64) {
        for client in 0..self.clients.len() {
            let delay = self.within((0, within_us));
            let state = &mut self.clients[client];
            if state.waiting.is_none() && !state.resting {
                state.burst = self.rng.random_range(3..20);
                self.client_later(client, delay);
            }
        }
    }

    /// Lets idle clients that are connected to this machine send their next request after a delay.
    pub fn delay_clients_of(&mut self, machine: usize, range: (u64, u64)) {
        for client in 0..self.clients.len() {
            let delay = self.within(range);
            let state = &self.clients[client];
            let is_connected = state.at.is_some_and(|(connected_to, _)| connected_to == machine);
            if state.waiting.is_none() && is_connected {
                self.client_later(client, delay);
            }
        }
    }

    /// Lets all clients pause for a while.
    pub fn pause_clients(&mut self, for_us: u64) {
        for client in 0..self.clients.len() {
            self.clients[client].burst = 0;
            if self.clients[client].waiting.is_none() {
                self.client_later(client, for_us + 2 * SECOND);
            }
        }
    }

    /// Gives up a request that has got no reply in time, unless it is a write that its node knows
    /// to be committed.
    pub fn client_times_out(&mut self, client: usize, ticket: Ticket) {
        let waiting = self.clients[client].waiting.as_ref();
        if waiting.is_none_or(|waiting| waiting.ticket != ticket) {
            return;
        }

        let is_committed = self.is_known_as_committed(client);
        let delay = &mut self.clients[client].waiting.as_mut().unwrap().delay;
        if is_committed {
            delay.was_extended = true;
            self.trace.count("waits for committed writes");
            return self.after(200 * MS, Event::ClientTimeout { client, ticket });
        }

        if !delay.is_answered {
            self.check_silence(client);
        }
        self.client_disconnected(client, ticket);
    }

    /// Whether the node of a client has that client's write among its committed entries that are
    /// not applied yet, or was told within the last timeout that the leader has it among those
    /// entries.
    fn is_known_as_committed(&self, client: usize) -> bool {
        let state = &self.clients[client];
        let (Some(waiting), Some((machine, epoch))) = (&state.waiting, state.at) else {
            return false;
        };
        if !self.runs(state.shard, (machine, epoch)) {
            return false;
        }
        if waiting.delay.noticed_us.is_some_and(|noticed_us| self.now < noticed_us + TIMEOUT_US) {
            return true;
        }

        let process = self.machines_of(state.shard)[machine].process.as_ref().unwrap();
        let request = state.request(&waiting.act, &self.plan);
        let has_request = |entry: &Entry| {
            let Payload::Command(command) = &entry.payload else { return false };
            if let Some(origin) = Origin::of(command) {
                return origin.run == process.run.0
                    && Some(origin.number) == waiting.delay.forward_id;
            }
            match (Proposal::decode(command.clone()).unwrap().action, &request) {
                (
                    fsm::Action::Run { batch, session },
                    Request::Run { batch: own, session: stamp, .. },
                ) => batch == *own && session == *stamp,
                (fsm::Action::OpenSession(_), Request::OpenSession) => true,
                _ => false,
            }
        };
        process.router.counts().serves && process.raft().peek_committed().any(has_request)
    }

    /// Notes the id of a client's request, if a node forwards one with this message.
    pub fn note_forward(&mut self, message: &PeerMessage) {
        if let PeerMessage::Forward(forward) = message.content()
            && let Some(client) =
                self.client_of(Ticket { connection: forward.connection, number: 0 })
            && let Some(waiting) = &mut self.clients[client].waiting
            && waiting.ticket.connection == forward.connection
        {
            waiting.delay.forward_id = Some(forward.id);
        }
    }

    /// Notes that a node learns that a write is committed, if this message says so.
    pub fn note_commit_notice(&mut self, message: &PeerMessage) {
        let PeerMessage::ForwardReply { id, answer } = message.content() else { return };
        if answer.reply != Reply::Pong {
            return;
        }

        self.trace.count("notices of commits");
        for waiting in self.clients.iter_mut().filter_map(|client| client.waiting.as_mut()) {
            if waiting.delay.forward_id == Some(*id) {
                waiting.delay.noticed_us = Some(self.now);
            }
        }
    }

    /// Notes that a node has sent a reply to a client.
    pub fn note_reply(&mut self, client: usize, ticket: Ticket, reply: &Reply) {
        let Some(waiting) = &mut self.clients[client].waiting else { return };
        let is_write = waiting.act.is_write() || waiting.act == Act::OpenSession;
        let is_result = is_write && !matches!(reply, Reply::Error(..));
        if waiting.ticket == ticket && (is_result || waiting.delay.was_extended) {
            waiting.delay.is_answered = true;
        }
    }

    /// Sends the next request.
    pub fn client_acts(&mut self, client: usize) {
        let now = self.now;
        let state = &self.clients[client];
        let has_nothing_to_send = state.resting && state.unknown_outcome.is_none();
        if state.acts_at != now || state.waiting.is_some() || has_nothing_to_send {
            return;
        }

        self.connect(client);
        let Some((machine, epoch)) = self.clients[client].at else {
            return self.client_later(client, 50 * MS);
        };

        let sent_at = self.next_number();
        let number = self.next_number();
        let earlier_attempt = self.clients[client].unknown_outcome.take();
        let is_retry = earlier_attempt.is_some();
        // A retry keeps the time of the first attempt, because that one may have taken effect.
        let (act, called_at, called_us) = match earlier_attempt {
            Some(Waiting { act, called_at, called_us, .. }) => (act, called_at, called_us),
            None => (self.choose(client), sent_at, now),
        };

        let state = &mut self.clients[client];
        let ticket = Ticket { connection: state.connection, number };
        let request = Box::new(state.request(&act, &self.plan));
        state.waiting = Some(Waiting {
            ticket,
            act,
            called_at,
            called_us,
            delivered_us: None,
            is_retry,
            delay: Delay::default(),
        });

        let delay = self.within(self.plan.delay_us);
        self.after(delay, Event::Request { machine, epoch, ticket, request });
        self.after(TIMEOUT_US * self.plan.timeouts(), Event::ClientTimeout { client, ticket });
    }

    /// Checks that a node that runs and is not suspended replies in time, if only to say that the
    /// outcome is unknown.
    fn check_silence(&mut self, client: usize) {
        let state = &self.clients[client];
        let (Some(waiting), Some((machine, epoch))) = (&state.waiting, state.at) else { return };
        let Some(delivered) = waiting.delivered_us else { return };

        let waiting = waiting.clone();
        let since = waiting.delay.noticed_us.unwrap_or(delivered);
        let now = self.now;
        let was_paused = self.invariants.was_paused(machine, delivered);
        let (_, longest_delay_us) = self.plan.delay_us;
        let slack = longest_delay_us + self.plan.drift_ppm as u64 * 4;
        if self.process(machine, epoch).is_some() && !was_paused {
            assert!(
                now - since <= (ANSWERED_WITHIN_US + slack) * self.plan.timeouts(),
                "n{} did not reply in time to {waiting:?}",
                machine + 1
            );
        }
    }

    /// Opens a new connection if a client has none, and now and then also if it has one.
    fn connect(&mut self, client: usize) {
        self.enter(self.clients[client].shard);
        if let Some((machine, epoch)) = self.clients[client].at
            && self.process(machine, epoch).is_some()
        {
            let reconnects = self.rng.random_bool(0.02);
            if !reconnects {
                return;
            }
            let connection = self.clients[client].connection;
            self.input(machine, Input::ConnectionClosed { connection });
        }

        let machine = self.enter_any_machine();
        let state = &mut self.clients[client];
        // The upper half identifies the client, and the lower half counts its connections.
        state.connection = ((client as u64 + 1) << 32) + (state.connection & 0xffff_ffff) + 1;
        state.at = self.machines[machine].process.as_ref().map(|process| (machine, process.epoch));
        state.shard = self.shard;

        state.knows_slots = self.plan.has_shards() && self.rng.random_bool(0.2);
        if state.knows_slots {
            let connection = state.connection;
            self.input(machine, Input::ClusterClient(connection));
        }
    }

    fn choose(&mut self, client: usize) -> Act {
        let state = &self.clients[client];
        if state.has_session && state.session.is_none() {
            return Act::OpenSession;
        }

        let name = REGISTERS[self.rng.random_range(0..REGISTERS.len())];
        let seen = state.seen.get(name).copied();
        let value = self.next_number();
        match self.rng.random_range(0..100) {
            0..25 => Act::Get(name),
            25..42 => Act::Set(name, value),
            42..46 => Act::Delete(name),
            46..60 => match seen {
                Some(seen) => Act::Swap(name, seen, value),
                None => Act::Get(name),
            },
            60..72 => Act::Increment,
            72..77 => Act::WritePair(value),
            77..84 => Act::ReadPair,
            84..86 => Act::SetMortal(value, self.rng.random_range(50..6000)),
            86 => Act::DeleteMortal,
            87..94 => Act::GetMortal,
            _ => Act::GetStale(name),
        }
    }

    /// Checks a reply about the key with a TTL. The node that sends it had applied entries up to
    /// `applied`, or it passes on a reply of the leader.
    pub fn client_is_told(&self, ticket: Ticket, reply: &Reply, applied: u64) {
        // With shards, no single log has the history of the key.
        if self.plan.has_shards() {
            return;
        }

        let Some(client) = self.client_of(ticket) else { return };
        let waiting =
            self.clients[client].waiting.as_ref().filter(|waiting| waiting.ticket == ticket);
        let Some(Waiting { act: Act::GetMortal, .. }) = waiting else { return };
        let Reply::Answers(answers) = reply else { return };

        let told = found(&answers[0]).map(|item| number(&item.value));
        let is_explained = self.invariants.logs.mortal.explains(applied, told);
        assert!(is_explained, "{MORTAL} = {told:?} contradicts the log from index {applied} on");
    }

    /// The connection is broken, so the outcome of the request is unknown.
    pub fn client_disconnected(&mut self, client: usize, ticket: Ticket) {
        let state = &mut self.clients[client];
        let Some(waiting) = state.waiting.take_if(|waiting| waiting.ticket == ticket) else {
            return;
        };
        state.at = None;
        self.unknown(client, waiting);
    }

    fn unknown(&mut self, client: usize, waiting: Waiting) {
        self.trace.count("unknown outcomes");
        let state = &mut self.clients[client];
        if waiting.delivered_us.is_none() && !waiting.is_retry {
            // The node never received the request.
        } else if state.stamp(&waiting.act).is_some() {
            state.unknown_outcome = Some(waiting);
        } else {
            self.record(&waiting, None);
        }

        let rest = self.within((MS, 300 * MS));
        self.client_later(client, rest);
    }

    pub fn client_reply(&mut self, client: usize, ticket: Ticket, reply: Reply) {
        let state = &mut self.clients[client];
        let Some(waiting) = state.waiting.take_if(|waiting| waiting.ticket == ticket) else {
            return;
        };
        self.trace.record(self.now, "reply", &[client as u64, ticket.number, kind_of(&reply)]);
        self.trace.log(self.now, || format!("client {client}: {:?} -> {reply:?}", waiting.act));

        if self.plan.has_shards() && state.stamp(&waiting.act).is_some() {
            let is_error = matches!(reply, Reply::Error(..));
            if is_error && waiting.is_retry && self.rng.random_bool(0.3) {
                // A move carries no replies, so the outcome may stay unknown for good.
                state.sequence += 1;
                state.at = None;
                self.record(&waiting, None);
                return self.rest(client);
            }
            if !is_error && self.has_faults && self.rng.random_bool(0.1) {
                // The reply is lost, and the slot may move before the write is repeated.
                state.unknown_outcome = Some(waiting);
                let pause = self.within((MS, SECOND));
                return self.client_later(client, pause);
            }
        }

        match reply {
            Reply::Error(ErrorKind::Unknown, _) => return self.unknown(client, waiting),
            Reply::Error(ErrorKind::SessionExpired, why) => {
                // It is unknown whether the request took effect when it was sent before.
                if waiting.is_retry {
                    self.record(&waiting, None);
                }
                self.trace.count("expired sessions");
                self.trace.log(self.now, || why);
                self.clients[client].set_session(None);
            }
            Reply::Error(ErrorKind::Invalid, why) => panic!("client {client}: {waiting:?}: {why}"),
            // After the clocks were set back, this may last for ten minutes. So the client gives up.
            Reply::Error(ErrorKind::Refused, why)
                if waiting.is_retry && why.starts_with("the cluster's time is") =>
            {
                self.trace.count("retries refused for a wrong time");
                self.clients[client].sequence += 1;
                self.record(&waiting, None);
            }
            Reply::Error(_, _) if waiting.is_retry => return self.unknown(client, waiting),
            // The history doesn't get this request, so the checkers notice if it has had an effect.
            Reply::Error(ErrorKind::Refused, why) if why.starts_with("MOVED ") => {
                assert!(self.clients[client].knows_slots, "client {client} can't follow {why}");
                self.trace.count("redirected requests");
                self.clients[client].at = None;
            }
            Reply::Error(_, _) => {
                self.trace.count("refused requests");
                self.clients[client].at = None;
            }
            Reply::SessionOpened { session } => self.clients[client].set_session(Some(session)),
            Reply::Answers(answers) => {
                self.trace.count("operations");
                if waiting.is_retry {
                    self.trace.count("answered retries");
                }
                let answers = Vec::from_iter(answers.into_iter().map(as_for_string));
                self.answered(client, &waiting, &answers);
            }
            other => panic!("client {client}: unexpected reply {other:?} to {waiting:?}"),
        }
        self.rest(client);
    }

    fn rest(&mut self, client: usize) {
        let state = &mut self.clients[client];
        let rest = if state.burst > 0 {
            state.burst -= 1;
            self.within((50, 2 * MS))
        } else {
            state.burst = self.rng.random_range(2..20);
            self.within((MS, self.plan.rest_ms * MS))
        };
        self.client_later(client, rest);
    }

    fn answered(&mut self, client: usize, waiting: &Waiting, answers: &[Answer]) {
        let at = self.clients[client].at;
        if let Some((machine, epoch)) = at {
            let is_read = matches!(waiting.act, Act::Get(_) | Act::ReadPair | Act::GetMortal);
            if is_read && let Some(leader) = self.process(machine, epoch).filter(|it| it.leads()) {
                let lease = leader.read_mode == raftcache::raft::ReadMode::Lease;
                self.trace.count(if lease { "lease reads" } else { "reads by read index" });
            }
        }
        if let Act::Swap(..) = waiting.act {
            self.trace.count("conditional operations");
        }

        self.record(waiting, Some(answers));
        let state = &mut self.clients[client];
        if state.stamp(&waiting.act).is_some() {
            state.sequence += 1;
        }

        match (&waiting.act, answers) {
            (Act::Get(name), [answer]) => {
                match found(answer) {
                    Some(item) => state.seen.insert(name, number(&item.value)),
                    None => state.seen.remove(name),
                };
            }
            (Act::GetStale(name), [answer]) => {
                let (node, incarnation) =
                    at.map_or((0, 0), |(machine, epoch)| (machine as u64, epoch));
                let connection = state.connection;
                let key = (*name).to_owned();
                // At the cluster port, the leader may serve this read, which is then ahead of the node.
                let incarnation = if state.knows_slots { connection } else { incarnation };
                let version = found(answer).map(|item| item.version);
                let seen = stale::Seen { connection, node, incarnation, key, version };
                self.told.stale.push(seen);
            }
            (Act::Set(name, value) | Act::Swap(name, _, value), [Answer::Stored { .. }]) => {
                state.seen.insert(name, *value);
            }
            _ => {}
        }
    }

    /// Adds a request to the history for the checkers. Without `answers` its outcome is unknown.
    fn record(&mut self, waiting: &Waiting, answers: Option<&[Answer]>) {
        let returned_at = answers.map(|_| self.next_number());
        let first_answer = answers.map(|answers| &answers[0]);
        let succeeded = |answer: &Answer| match answer {
            Answer::Stored { .. } | Answer::Integer(1) => true,
            Answer::NotStored { .. } | Answer::Integer(0) => false,
            other => panic!("unexpected answer {other:?} to {waiting:?}"),
        };
        let value = |answer: &Answer| found(answer).map(|item| number(&item.value));

        let (name, action) = match &waiting.act {
            Act::OpenSession | Act::GetStale(_) => return,
            Act::Get(name) => {
                (*name, first_answer.map(|answer| Action::Get { found: value(answer) }))
            }
            Act::Set(name, value) => (*name, Some(Action::Set { value: *value })),
            Act::Delete(name) => {
                (*name, Some(Action::Delete { existed: first_answer.map(succeeded) }))
            }
            Act::Swap(name, old, new) => {
                let outcome = first_answer.map(succeeded);
                (*name, Some(Action::CompareAndSet { expected: Some(*old), value: *new, outcome }))
            }
            Act::Increment => {
                let result = first_answer.map(|answer| match answer {
                    Answer::Integer(number) => *number,
                    other => panic!("unexpected answer {other:?} to {waiting:?}"),
                });
                match result {
                    Some(result) => self.told.increments.push(result),
                    None => self.told.unknown_increments += 1,
                }
                (COUNTER, Some(Action::Increment { by: 1, result }))
            }
            Act::WritePair(value) => ("pair", Some(Action::Set { value: *value })),
            Act::ReadPair => {
                let both = answers.map(|answers| [value(&answers[0]), value(&answers[1])]);
                if let Some(both) = &both {
                    atomicity::check(both).unwrap_or_else(|why| panic!("{why}: {waiting:?}"));
                }
                ("pair", both.map(|[first, _]| Action::Get { found: first }))
            }
            Act::GetMortal => return self.record_mortal(waiting, first_answer.map(value)),
            Act::SetMortal(..) | Act::DeleteMortal => {
                return self.record_mortal(waiting, first_answer.map(|_| None));
            }
        };

        // A read without an answer says nothing about the key.
        let Some(action) = action else { return };
        if self.plan.has_shards()
            && let Some((answer, at)) = first_answer.zip(returned_at)
        {
            self.check_version(name, answer, waiting.called_at, at);
        }

        let client = (waiting.ticket.connection >> 32) - 1;
        let operation = Operation { client, called_at: waiting.called_at, returned_at, action };
        self.told.history.record(name, operation);
    }

    /// Checks that no version is below one that was told before the call, and that a write raises it.
    fn check_version(&mut self, name: &'static str, answer: &Answer, called_at: u64, at: u64) {
        let (version, rise) = match answer {
            Answer::Stored { version } => (*version, 1),
            Answer::Item(Some(item)) => (item.version, 0),
            _ => return,
        };

        let all = self.told.versions.entry(name).or_default();
        let earlier = all.iter().filter(|&&(returned_at, _)| returned_at < called_at);
        let before = earlier.map(|&(_, version)| version).max().unwrap_or(0);
        assert!(version >= before + rise, "{name} has version {version} after {before}");
        all.push((at, version));
    }

    fn record_mortal(&mut self, waiting: &Waiting, outcome: Option<Option<Value>>) {
        let called_us = waiting.called_us;
        let now = self.now;
        let event = match waiting.act {
            Act::SetMortal(value, ms) => ttl::Event::Wrote {
                key: MORTAL.to_owned(),
                value,
                at_earliest_us: called_us,
                at_latest_us: outcome.map(|_| now),
                ttl_us: ms * MS,
            },
            Act::DeleteMortal => ttl::Event::Deleted {
                key: MORTAL.to_owned(),
                at_earliest_us: called_us,
                at_latest_us: outcome.map(|_| now),
            },
            _ => match outcome {
                Some(found) => {
                    ttl::Event::Read { key: MORTAL.to_owned(), found, called_us, returned_us: now }
                }
                None => return,
            },
        };
        self.told.mortal.push(event);
    }

    /// Stops all clients from starting new requests, or lets them continue.
    pub fn rest_all(&mut self, resting: bool) {
        for client in &mut self.clients {
            client.resting = resting;
        }
    }

    /// Reads all keys at this node, sets one, and increments the counter. Adds the replies to the
    /// history.
    pub fn read_all_at(&mut self, machine: usize) {
        for name in REGISTERS {
            self.ask_once(machine, Act::Get(name));
        }
        self.ask_once(machine, Act::ReadPair);
        self.ask_once(machine, Act::GetMortal);

        let value = self.next_number();
        self.ask_once(machine, Act::Set(REGISTERS[0], value));
        self.ask_once(machine, Act::Increment);
    }

    /// Sends a request that must succeed, because all faults are healed. It is repeated, because
    /// leadership may still change once or twice, and a node dials a shard that was down only twice a second.
    fn ask_once(&mut self, machine: usize, act: Act) {
        for _ in 0..10 {
            if self.is_answered(machine, act.clone()) {
                return;
            }
            self.pass(SECOND / 10);
        }
        panic!("n{} is healthy, but {act:?} fails:\n{}", machine + 1, self.states());
    }

    /// Lets the first client send a request on a new connection, and returns whether it succeeds.
    fn is_answered(&mut self, machine: usize, act: Act) -> bool {
        let process = self.machines[machine].process.as_ref().expect("all nodes run at the end");
        let epoch = process.epoch;
        let called_at = self.next_number();
        let number = self.next_number();
        let operations_before = self.operations();

        let client = &mut self.clients[0];
        client.connection += 1;
        client.shard = self.shard;
        client.at = Some((machine, epoch));
        client.session = None;
        client.knows_slots = false;

        let ticket = Ticket { connection: client.connection, number };
        let request = client.request(&act, &self.plan);
        client.waiting = Some(Waiting {
            ticket,
            act,
            called_at,
            called_us: self.now,
            delivered_us: Some(self.now),
            is_retry: false,
            delay: Delay::default(),
        });
        self.input(machine, Input::Request { ticket, request, auth: Default::default() });

        let until = self.now + 4 * SECOND * self.plan.timeouts();
        let is_told = self.run_until(until, |world| world.clients[0].waiting.is_none());
        assert!(is_told, "n{} sends no reply:\n{}", machine + 1, self.states());
        self.operations() > operations_before
    }
}

fn kind_of(reply: &Reply) -> u64 {
    match reply {
        Reply::Error(kind, _) => 100 + *kind as u64,
        Reply::Answers(answers) => match answers.first() {
            Some(Answer::Item(Some(item))) => number(&item.value),
            Some(Answer::Integer(number)) => *number as u64,
            Some(Answer::Stored { version }) => *version,
            _ => 1,
        },
        _ => 0,
    }
}
