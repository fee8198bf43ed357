//! Random faults: nodes fail, pause, lose links, have disks that stall, and hand over leadership.
//! Meanwhile, clients check the replies that they get.
//! `SEED=7 cargo test --profile sim --test replicas chaos` repeats one run.
//!
//! Whatever fails, this must hold:
//!
//! - Each request gets one reply, in time.
//! - An increment is executed once if it was acknowledged, never if it was refused, and at most
//!   once if its outcome is unknown. In a session it is executed exactly once, however often it is
//!   sent.
//! - If two writes are to replace the same version, at most one succeeds.
//! - A read returns nothing older than what any client had seen before it was sent.
//! - The requests of one connection take effect in order.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use raftcache::raft::{NodeId, ReadMode, Recovered};
use raftcache::replica::group::Ticket;
use raftcache::request::{
    Answer, Batch, Command, Condition, Consistency, ErrorKind, Expiry, Item, Key, Reply, Request,
    SessionStamp,
};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, id};
use crate::files::Files;
use crate::pipelines::Pipeline;
use crate::{get, increment, set, value};

const NODES: u128 = 3;

/// A request has to get its reply within the request timeout and one turn of every node.
const TIMEOUT_MS: u64 = 3000 + 20;

/// What a client does all the time.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    /// Increments a number again and again.
    Plain,
    /// Increments a number in a session, and repeats each increment until it gets the result.
    Session,
    /// Reads a version, then writes a value that may only replace this version.
    Guarded,
}

/// A client that sends one request at a time.
struct Client {
    kind: Kind,
    number: u64,
    asked: Option<SentRequest>,
    session: Option<u64>,
    sequence: u64,
    /// Whether the outcome of the last increment is unknown, so that it has to be repeated.
    is_outcome_unknown: bool,
    /// The version that was read, and that the next write replaces.
    seen: Option<u64>,
}

#[derive(Clone, Copy)]
pub struct SentRequest {
    name: (NodeId, Ticket),
    at_ms: u64,
    /// The newest version that any client had seen when the request was sent.
    known: u64,
}

/// What the clients have learnt from their replies.
#[derive(Default)]
struct Observations {
    plain: BTreeSet<i64>,
    plain_unknown: i64,
    exact: BTreeSet<i64>,
    /// The value of each version.
    written: BTreeMap<u64, String>,
    /// For each version, the one that has replaced it.
    replaced_by: BTreeMap<u64, u64>,
    newest: u64,
}

impl Observations {
    /// Notes a value and its version. The text of the value names the version that it replaced.
    fn note(&mut self, item: &Item) {
        let version = item.version;
        let text = String::from_utf8(item.value.to_vec()).unwrap();
        let replaced = text.rsplit(' ').next().unwrap().parse().unwrap();
        let known = self.written.entry(version).or_insert_with(|| text.clone());
        assert_eq!(*known, text, "two values of version {version}");
        let next = *self.replaced_by.entry(replaced).or_insert(version);
        assert_eq!(next, version, "two writes have replaced version {replaced}");
        self.newest = self.newest.max(version);
    }
}

impl Observations {
    /// Checks the reply to a client. `known` is the newest version that any client had seen when
    /// the request was sent.
    fn check_reply(&mut self, client: &mut Client, known: u64, reply: &Reply) {
        match reply {
            Reply::Error(kind, why) => self.note_error(client, *kind, why),
            Reply::SessionOpened { session } => client.session = Some(*session),
            Reply::Answers(answers) => self.check_answer(client, known, &answers[0]),
            other => panic!("{other:?}"),
        }
    }

    fn note_error(&mut self, client: &mut Client, kind: ErrorKind, why: &str) {
        let is_passing = matches!(
            kind,
            ErrorKind::Unknown | ErrorKind::NoLeader | ErrorKind::Busy | ErrorKind::DiskFull
        );
        assert!(is_passing, "{kind:?}: {why}");
        match client.kind {
            Kind::Plain => self.plain_unknown += i64::from(kind == ErrorKind::Unknown),
            Kind::Session => client.is_outcome_unknown = client.session.is_some(),
            // The value may have been written, so the next one needs another text.
            Kind::Guarded => {
                client.seen = None;
                client.sequence += 1;
            }
        }
    }

    fn check_answer(&mut self, client: &mut Client, known: u64, answer: &Answer) {
        match (client.kind, answer) {
            (Kind::Plain, Answer::Integer(number)) => {
                assert!(self.plain.insert(*number), "{number} was returned twice");
            }
            (Kind::Session, Answer::Integer(number)) => {
                assert!(self.exact.insert(*number), "{number} was returned twice");
                client.sequence += 1;
                client.is_outcome_unknown = false;
            }
            (Kind::Guarded, Answer::Item(item)) => {
                let version = item.as_ref().map_or(0, |item| item.version);
                assert!(version >= known, "read version {version}, but {known} was seen before");
                item.iter().for_each(|item| self.note(item));
                client.seen = Some(version);
            }
            (Kind::Guarded, Answer::Stored { version }) => {
                assert!(*version > known, "wrote version {version}, but {known} was seen before");
                let value = client.text().into();
                self.note(&Item { value, version: *version });
                client.seen = None;
                client.sequence += 1;
            }
            (Kind::Guarded, Answer::NotStored { version }) => {
                assert!(*version >= known, "found version {version}, but {known} was seen before");
                client.seen = None;
            }
            other => panic!("{other:?}"),
        }
    }
}

impl Client {
    /// The value to write: a unique text that ends with the version to replace.
    fn text(&self) -> String {
        format!("{} {} {}", self.number, self.sequence, self.seen.unwrap())
    }
}

struct Chaos {
    chance: Xoshiro256PlusPlus,
    cluster: Cluster,
    clients: Vec<Client>,
    observations: Observations,
    pipelines: Vec<Pipeline>,
    /// The number of reads that were served after a write of their pipeline.
    in_order: usize,
    down: BTreeMap<u128, (Recovered, Files, u64)>,
    end_faults_at: u64,
    /// When each node was last paused.
    last_paused: BTreeMap<NodeId, u64>,
}

impl Chaos {
    fn new(seed: u64) -> Self {
        let mut chance = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mode = if chance.random_bool(0.3) { ReadMode::ReadIndex } else { ReadMode::Lease };
        let mut cluster = Cluster::with_read_mode(NODES, mode);
        if chance.random_bool(0.5) {
            cluster.snapshot_log_bytes = 5000;
            (1..=NODES).for_each(|node| cluster.restart(id(node)));
        }
        cluster.duplicates_messages = chance.random_bool(0.3);
        let kinds = [Kind::Plain, Kind::Session, Kind::Guarded];
        let client = |(number, kind)| Client {
            kind,
            number,
            asked: None,
            session: None,
            sequence: 1,
            is_outcome_unknown: false,
            seen: None,
        };
        let clients = (1..=9).zip(kinds.into_iter().cycle()).map(client).collect();
        let observations = Observations::default();
        let (down, last_paused) = (BTreeMap::new(), BTreeMap::new());
        let pipeline = |connection| Pipeline { connection, ..Pipeline::default() };
        let pipelines = (11..=13).map(pipeline).collect();
        let (in_order, end_faults_at) = (0, 0);
        Self {
            chance,
            cluster,
            clients,
            observations,
            pipelines,
            in_order,
            down,
            end_faults_at,
            last_paused,
        }
    }

    fn random_node(&mut self) -> NodeId {
        id(self.chance.random_range(1..=NODES))
    }

    fn kill(&mut self, node: NodeId) {
        let Some(running) = self.cluster.nodes.get_mut(&node) else { return };
        let files = std::mem::take(&mut running.files);
        let journal = self.cluster.kill(node);
        self.cluster.paused.remove(&node);
        let back_at = self.cluster.now_ms + self.chance.random_range(1..1500);
        self.down.insert(node.0, (journal, files, back_at));
    }

    fn start_due_nodes(&mut self) {
        let now_ms = self.cluster.now_ms;
        let due: Vec<u128> =
            self.down.iter().filter(|(_, (.., at))| *at <= now_ms).map(|(&n, _)| n).collect();
        for number in due {
            let (journal, files, _) = self.down.remove(&number).unwrap();
            self.cluster.start_with(number, journal, files);
        }
    }

    /// Causes a random fault.
    fn cause_fault(&mut self) {
        let (a, b) = (self.random_node(), self.random_node());
        // Faults of leaders have the worst effects.
        let victim = self.cluster.leader().filter(|_| self.chance.random_bool(0.5)).unwrap_or(a);
        match self.chance.random_range(0..9) {
            0 | 1 => self.kill(victim),
            2 if self.chance.random_bool(0.3) => (1..=NODES).for_each(|n| self.kill(id(n))),
            3 => {
                self.cluster.paused.insert(victim);
            }
            4 => {
                self.cluster.stuck_disks.insert(victim);
            }
            5 => {
                self.cluster.cut_links.insert((victim, b));
            }
            6 => self.cluster.cut_links.extend([(victim, b), (b, victim)]),
            7 => {
                // Its own messages may still arrive: then the others store its entries, but it
                // doesn't learn that.
                let can_send = self.chance.random_bool(0.5);
                for node in 1..=NODES {
                    self.cluster.cut_links.insert((id(node), victim));
                    if !can_send {
                        self.cluster.cut_links.insert((victim, id(node)));
                    }
                }
            }
            8 if self.cluster.nodes.contains_key(&victim) => {
                self.cluster.send(victim, 99, Request::Transfer { to: None });
            }
            _ => {}
        }
    }

    fn end_faults(&mut self) {
        self.cluster.cut_links.clear();
        self.cluster.stuck_disks.clear();
        self.cluster.paused.clear();
    }

    fn request_of(&self, client: &Client) -> Request {
        let session = |session| SessionStamp { session, sequence: client.sequence };
        match (client.kind, client.session, client.seen) {
            (Kind::Plain, ..) => increment("plain"),
            (Kind::Session, None, _) => Request::OpenSession,
            (Kind::Session, Some(known), _) => Request::Run {
                batch: Batch::of(Command::Increment { key: Key::new("exact"), by: 1 }),
                consistency: Consistency::default(),
                session: Some(session(known)),
            },
            (Kind::Guarded, _, None) => get("register"),
            (Kind::Guarded, _, Some(version)) => Request::run(Command::Set {
                key: Key::new("register"),
                value: client.text().into(),
                expiry: Expiry::Never,
                condition: Condition::IfVersion(version),
            }),
        }
    }

    /// Lets all clients act for a millisecond. A client that has its reply sends the next request,
    /// unless the run is about to end.
    fn run_clients(&mut self, is_running: bool) {
        let mut clients = std::mem::take(&mut self.clients);
        for client in &mut clients {
            if let Some(asked) = client.asked {
                let Some(reply) = self.outcome(asked) else { continue };
                client.asked = None;
                self.observations.check_reply(client, asked.known, &reply);
            }
            let node = self.random_node();
            if self.cluster.nodes.contains_key(&node) && (is_running || client.is_outcome_unknown) {
                let request = self.request_of(client);
                let name = self.cluster.send(node, client.number, request);
                let (at_ms, known) = (self.cluster.now_ms, self.observations.newest);
                client.asked = Some(SentRequest { name, at_ms, known });
            }
        }
        self.clients = clients;
    }

    /// Lets the clients that don't wait for their replies act for a millisecond. Each pipeline ends
    /// after some requests, and is then checked.
    fn run_pipelines(&mut self, is_running: bool) {
        let mut pipelines = std::mem::take(&mut self.pipelines);
        for pipeline in &mut pipelines {
            while let Some(&(asked, _)) = pipeline.asked.get(pipeline.replies.len())
                && let Some(reply) = self.outcome(asked)
            {
                pipeline.replies.push(reply);
                // The time behind an earlier request of the connection doesn't count.
                if let Some((next, _)) = pipeline.asked.get_mut(pipeline.replies.len()) {
                    next.at_ms = self.cluster.now_ms;
                }
            }
            let mut node = pipeline.asked.first().map(|(asked, _)| asked.name.0);
            if pipeline.remaining == 0 && pipeline.replies.len() == pipeline.asked.len() {
                self.in_order += pipeline.check();
                *pipeline = Pipeline { connection: pipeline.connection, ..Pipeline::default() };
                pipeline.remaining = if is_running { self.chance.random_range(1..40) } else { 0 };
                node = Some(self.random_node());
            }
            let node = node.filter(|node| self.cluster.nodes.contains_key(node));
            let Some(node) = node else {
                pipeline.remaining = 0;
                continue;
            };
            // Some pipelines continue after an election, although many earlier requests have no
            // reply yet.
            let pauses = pipeline.connection != 11 && !self.chance.random_bool(0.02);
            let most = if pauses { 1 } else { 6 };
            for _ in 0..self.chance.random_range(0..most).min(pipeline.remaining) {
                pipeline.remaining -= 1;
                let writes = self.chance.random_bool(0.5);
                let text = || {
                    format!(
                        "{} {} {}",
                        pipeline.connection, self.cluster.now_ms, pipeline.remaining
                    )
                };
                let text = writes.then(text);
                let request = text.as_deref().map_or(get("line"), |text| set("line", text));
                let name = self.cluster.send(node, pipeline.connection, request);
                let asked = SentRequest { name, at_ms: self.cluster.now_ms, known: 0 };
                pipeline.asked.push((asked, text));
            }
        }
        self.pipelines = pipelines;
    }

    /// The reply to a request, if there is one. If the node has failed, the outcome is unknown.
    fn outcome(&mut self, asked: SentRequest) -> Option<Reply> {
        let (node, _) = asked.name;
        if let Some(reply) = self.cluster.replies.remove(&asked.name) {
            return Some(reply);
        }
        if !self.cluster.nodes.contains_key(&node) {
            return Some(Reply::Error(ErrorKind::Unknown, "the node has failed".to_owned()));
        }
        let since = asked.at_ms.max(self.last_paused.get(&node).copied().unwrap_or(0));
        let waited = self.cluster.now_ms - since;
        assert!(
            waited <= TIMEOUT_MS,
            "{:?} got no reply: {:?}",
            asked.name,
            self.cluster.nodes[&node].router.group().raft()
        );
        None
    }

    fn run_one_ms(&mut self, is_running: bool) {
        self.start_due_nodes();
        for &node in &self.cluster.paused {
            self.last_paused.insert(node, self.cluster.now_ms);
        }
        self.run_clients(is_running);
        self.run_pipelines(is_running);
        self.cluster.run_ms(1);
    }

    fn run(&mut self) {
        let end = self.cluster.now_ms + 10_000;
        let mut next_fault = self.cluster.now_ms;
        while self.cluster.now_ms < end {
            if self.cluster.now_ms >= next_fault {
                self.cause_fault();
                next_fault += self.chance.random_range(50..800);
            }
            if self.cluster.now_ms >= self.end_faults_at {
                self.end_faults();
                self.end_faults_at = self.cluster.now_ms + self.chance.random_range(100..2500);
            }
            self.run_one_ms(true);
        }
        self.end_faults();
        let deadline = self.cluster.now_ms + 10_000;
        let is_busy = |chaos: &Self| {
            chaos.clients.iter().any(|client| client.asked.is_some())
                || chaos.pipelines.iter().any(|pipeline| !pipeline.asked.is_empty())
                || !chaos.down.is_empty()
        };
        while is_busy(self) {
            assert!(self.cluster.now_ms < deadline, "the run does not end");
            self.run_one_ms(false);
        }
        self.check_totals();
    }

    fn check_totals(&mut self) {
        for node in 1..=NODES {
            let reply = self.cluster.call(id(node), 100, get("exact"));
            let total: i64 = value(&reply).map_or(0, |text| text.parse().unwrap());
            let expected: BTreeSet<i64> = (1..=total).collect();
            assert_eq!(
                self.observations.exact, expected,
                "each increment has to count exactly once, at {node}"
            );
            let reply = self.cluster.call(id(node), 100, get("plain"));
            let total: i64 = value(&reply).map_or(0, |text| text.parse().unwrap());
            let known = self.observations.plain.len() as i64;
            let most = known + self.observations.plain_unknown;
            assert!((known..=most).contains(&total), "{total}: {known} to {most}, at {node}");
            let reply = self.cluster.call(id(node), 100, get("register"));
            let Reply::Answers(answers) = &reply else { panic!("{reply:?}") };
            if let [Answer::Item(Some(item))] = &answers[..] {
                assert!(item.version >= self.observations.newest, "{item:?}");
                self.observations.note(item);
            }
        }
    }
}

fn run(seed: u64) -> [usize; 4] {
    let mut chaos = Chaos::new(seed);
    let outcome = catch_unwind(AssertUnwindSafe(|| chaos.run()));
    if outcome.is_err() {
        panic!("to repeat this run: SEED={seed} cargo test --profile sim --test replicas chaos");
    }
    let Observations { plain, exact, written, .. } = &chaos.observations;
    [plain.len(), exact.len(), written.len(), chaos.in_order]
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn random_faults_lose_no_write_and_repeat_none() {
    let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    if let Some(seed) = setting("SEED") {
        run(seed);
        return;
    }
    let count = setting("SEEDS").unwrap_or(40);
    let first = setting("FIRST").unwrap_or(1);
    let mut sums = [0; 4];
    for seed in first..first + count {
        sums.iter_mut().zip(run(seed)).for_each(|(sum, count)| *sum += count);
    }
    eprintln!("{sums:?}");
    // This fails if the clients did too little to test anything.
    assert!(sums.iter().all(|sum| *sum > 50 * count as usize), "{sums:?}");
}
