//! Random pipelines of our four clients, through a proxy that cuts their connections at any byte,
//! while sessions end and the node is rolled back. `SEED=7` chooses other pipelines and faults.
//!
//! Each pipeline has a counter of its own, to which its request number `i` adds 4^i. So digit `i` of a
//! value in base 4 tells how often that write had been executed, and each result shows its order.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use raftcache::request::{Batch, Command, Consistency, Key, Reply, Request, SessionStamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::drivers::{Driver, concurrently};
use crate::proxy::{Cut, Fault, NO_LEADER, OUT_OF_MEMORY, Plan, Proxied, Seen};
use crate::support::processes::{Cluster, User};

/// The number of pipelines of each client before the node is rolled back, and again after that.
const PIPELINES: usize = 150;

const MAX_REQUESTS: usize = 10;

/// The largest share of a client's writes whose outcome may be unknown, in percent. With a session,
/// that takes a cut and the end of the session, or another client in the session.
const MAX_UNKNOWN_WITH_SESSION: usize = 15;
const MAX_UNKNOWN_WITHOUT_SESSION: usize = 35;

/// The largest share of a client's reads that may fail, in percent.
const MAX_FAILED_READS: usize = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The value of the counter.
    Value(u64),
    Unknown,
    Failed,
}

impl Outcome {
    fn parse(word: &str) -> Self {
        match word {
            "unknown" => Self::Unknown,
            "failed" => Self::Failed,
            "nil" => Self::Value(0),
            number => Self::Value(number.parse().unwrap()),
        }
    }
}

/// A request of a pipeline.
#[derive(Debug, Clone, Copy)]
struct Step {
    is_write: bool,
    outcome: Outcome,
}

/// A pipeline that has ended.
#[derive(Debug)]
struct History {
    steps: Vec<Step>,
    /// The value of its counter afterwards.
    last_value: u64,
    seen: Seen,
}

/// How often a value contains the write with this number.
fn executions(value: u64, number: usize) -> u64 {
    (value >> (2 * number)) & 3
}

fn require(holds: bool, number: usize, rule: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("request {number} breaks the rule that {rule}")) }
}

impl History {
    fn check(&self, driver: &Driver) -> Result<(), String> {
        for (number, step) in self.steps.iter().enumerate() {
            self.check_error(number, *step, driver)?;
            if step.is_write {
                self.check_executions(number, step.outcome)?;
            }
            if let Outcome::Value(value) = step.outcome {
                self.check_order(number, value)?;
            }
        }
        Ok(())
    }

    /// Checks that an error has a cause.
    fn check_error(&self, number: usize, step: Step, driver: &Driver) -> Result<(), String> {
        let Seen { cuts, errors, expired, displaced, .. } = self.seen;
        let has_result = matches!(step.outcome, Outcome::Value(_));
        if cuts + errors + displaced == 0 {
            require(step.outcome != Outcome::Unknown, number, "only a fault hides an outcome")?;
        }
        if cuts + errors + displaced + expired == 0 {
            require(has_result, number, "only a fault causes an error")?;
        }
        if driver.has_session && step.is_write && errors + displaced + expired == 0 {
            require(has_result, number, "a stamped write survives cuts")?;
        }
        Ok(())
    }

    fn check_executions(&self, number: usize, outcome: Outcome) -> Result<(), String> {
        let count = executions(self.last_value, number);
        match outcome {
            Outcome::Value(value) => {
                let is_once = count == 1 && executions(value, number) == 1;
                require(is_once, number, "an acknowledged write is executed once")
            }
            Outcome::Unknown => require(count <= 1, number, "no write is executed twice"),
            Outcome::Failed => require(count == 0, number, "a failed write has no effect"),
        }
    }

    /// Checks that a result has the writes before its request, and none of those behind it. The proxy
    /// delays no request, so that holds for writes with an unknown outcome too.
    fn check_order(&self, number: usize, value: u64) -> Result<(), String> {
        for other in 0..self.steps.len() {
            let count = executions(value, other);
            if other < number {
                let is_seen = count == executions(self.last_value, other);
                require(is_seen, number, &format!("it sees the earlier write {other}"))?;
            }
            if other > number {
                require(count == 0, number, &format!("it doesn't see the later write {other}"))?;
            }
        }
        Ok(())
    }
}

/// The totals of one client.
#[derive(Debug, Default)]
struct Totals {
    writes: usize,
    unknown_writes: usize,
    reads: usize,
    failed_reads: usize,
    cuts: usize,
    errors: usize,
    lost_errors: usize,
    expired: usize,
    displaced: usize,
}

impl Totals {
    fn add(&mut self, History { steps, seen, .. }: &History) {
        for step in steps {
            if step.is_write {
                self.writes += 1;
                self.unknown_writes += usize::from(step.outcome == Outcome::Unknown);
            } else {
                self.reads += 1;
                self.failed_reads += usize::from(!matches!(step.outcome, Outcome::Value(_)));
            }
        }
        self.cuts += seen.cuts;
        self.errors += seen.errors;
        self.lost_errors += seen.lost_errors;
        self.expired += seen.expired;
        self.displaced += seen.displaced;
    }
}

/// A client under test.
struct Subject {
    client: Proxied,
    seed: u64,
    rng: SmallRng,
    /// The number of its pipelines so far.
    count: usize,
    totals: Totals,
}

impl Subject {
    /// Chooses the faults for a pipeline. At most two of them use up one of its three attempts.
    fn choose_plan(&mut self, requests: usize) -> Plan {
        // These are about the sizes of a stamped request and of its reply.
        const REQUEST_BYTES: usize = 70;
        const REPLY_BYTES: usize = 14;

        let mut plan = Plan::default();
        for _ in 0..self.rng.random_range(0..=2) {
            let request = self.rng.random_range(0..requests);
            let request_bytes = self.rng.random_range(0..requests * REQUEST_BYTES);
            let reply_bytes = self.rng.random_range(0..requests * REPLY_BYTES);
            match self.rng.random_range(0..22) {
                0..5 => plan.cuts.push_back(Cut::Requests(request_bytes)),
                5..10 => plan.cuts.push_back(Cut::Replies(reply_bytes)),
                10..13 => _ = plan.faults.insert(request, Fault::Refusal(NO_LEADER)),
                13..15 => _ = plan.faults.insert(request, Fault::Unknown("timed out")),
                15..19 => _ = plan.faults.insert(request, Fault::SessionEnds),
                19 => _ = plan.faults.insert(request, Fault::Rival),
                // The client doesn't learn of this refusal.
                _ => {
                    plan.faults.insert(request, Fault::Refusal(OUT_OF_MEMORY));
                    plan.cuts.push_back(Cut::Replies(request * REPLY_BYTES / 2));
                }
            }
        }
        plan
    }

    fn run_pipeline(&mut self, observer: &mut User) {
        self.count += 1;
        let key = format!("{}:{}", self.client.driver.name, self.count);
        let length = self.rng.random_range(1..=MAX_REQUESTS);
        let writes = Vec::from_iter((0..length).map(|_| self.rng.random_bool(0.6)));
        let command = |(number, &is_write): (usize, &bool)| match is_write {
            true => format!("INCRBY,{key},{}", 1_u64 << (2 * number)),
            // A node ignores the stamp of this read, although the command can write.
            false if self.rng.random_bool(0.25) => format!("GETEX,{key}"),
            false => format!("GET,{key}"),
        };
        let commands = Vec::from_iter(writes.iter().enumerate().map(command)).join(" ");
        let plan = self.choose_plan(length);

        let (line, seen) = self.client.under(plan.clone(), |driver| driver.pipeline(&commands));
        let outcomes = line.split(' ').map(Outcome::parse);
        let step = |(is_write, outcome)| Step { is_write, outcome };
        let steps = Vec::from_iter(writes.into_iter().zip(outcomes).map(step));
        assert_eq!(steps.len(), length, "{line}");
        let value = observer.get(&key).unwrap();
        let last_value = value.map_or(0, |value| str::from_utf8(&value).unwrap().parse().unwrap());

        let history = History { steps, last_value, seen };
        if let Err(broken) = history.check(&self.client.driver) {
            panic!("SEED={}: {broken}\n{commands}\n{plan:?}\n{history:?}", self.seed);
        }
        self.totals.add(&history);
    }

    /// Runs pipelines, and closes the client between some of them.
    fn run_pipelines(&mut self, address: &str) {
        let mut observer = User::new([address]);
        self.client.reconnect();
        for _ in 0..PIPELINES {
            self.run_pipeline(&mut observer);
            if self.rng.random_bool(0.05) {
                let plan = self.choose_plan(1);
                self.client.under(plan, Driver::close);
            }
        }
    }

    /// Checks that the faults have happened, and that they have left most requests with a result.
    fn check_totals(&self) {
        let Driver { has_session, name, .. } = &self.client.driver;
        let totals = &self.totals;
        let summary = format!("SEED={}: {name}: {totals:?}", self.seed);
        println!("{summary}");
        assert!(totals.cuts > 0 && totals.errors > 0, "{summary}");
        let is_pipelined = self.client.driver.pipelines_stamped_writes();
        assert!(!is_pipelined || totals.lost_errors > 0, "{summary}");
        assert!(!has_session || (totals.expired > 0 && totals.displaced > 0), "{summary}");

        let max_unknown =
            if *has_session { MAX_UNKNOWN_WITH_SESSION } else { MAX_UNKNOWN_WITHOUT_SESSION };
        assert!(100 * totals.unknown_writes <= max_unknown * totals.writes, "{summary}");
        assert!(100 * totals.failed_reads <= MAX_FAILED_READS * totals.reads, "{summary}");
    }
}

/// Stops a single node, copies its directory, and starts it again. Returns the copy.
pub fn copy_directory(cluster: &mut Cluster) -> PathBuf {
    let copy = cluster.dir.path().join("copy");
    cluster.nodes[0].kill9();
    copy_tree(&cluster.nodes[0].data_dir, &copy);
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    copy
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Restarts a single node with a copy in place of its directory.
pub fn roll_back(cluster: &mut Cluster, copy: &Path) {
    let node = &mut cluster.nodes[0];
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
    fs::rename(copy, &node.data_dir).unwrap();
    node.start();
    cluster.wait_serving(0);
}

pub fn clock_micros() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros() as u64
}

/// Opens sessions until the node has given these ids out again, and writes in them as our clients do.
fn take_over(cluster: &Cluster, sessions: &[u64]) {
    let mut rival = cluster.user();
    let highest = *sessions.iter().max().unwrap();
    let mut opened = Vec::new();
    while opened.last() < Some(&highest) {
        for reply in rival.ask(async |it| it.call_many(vec![Request::OpenSession; 100]).await) {
            let Ok(Reply::SessionOpened { session }) = reply else { panic!("{reply:?}") };
            opened.push(session);
        }
    }

    // An entry of the node itself may have taken the place of a session.
    let shared = Vec::from_iter(sessions.iter().filter(|session| opened.contains(session)));
    assert!(!shared.is_empty(), "the node has given none of {sessions:?} out again");
    for &session in shared {
        let write = Request::Run {
            batch: Batch::of(Command::Delete(Key::new("rival"))),
            consistency: Consistency::Linearizable,
            session: Some(SessionStamp { session, sequence: clock_micros() }),
        };
        rival.ask(async |it| it.call(write).await).unwrap();
    }
}

#[test]
fn random_pipelines_keep_their_order_and_count_once() {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let address = cluster.nodes[0].address.clone();
    cluster.user().set_patiently("first", "1");
    let copy = copy_directory(&mut cluster);

    // All clients get the same pipelines and the same plans.
    let clients = [false, true].into_iter().flat_map(|mode| Proxied::start_all(&address, mode));
    let mut subjects = Vec::from_iter(clients.map(|client| {
        let rng = SmallRng::seed_from_u64(seed);
        Subject { client, seed, rng, count: 0, totals: Totals::default() }
    }));
    concurrently(&mut subjects, |subject| subject.run_pipelines(&address));

    roll_back(&mut cluster, &copy);
    let sessions = Vec::from_iter(subjects.iter().filter_map(|subject| subject.client.session()));
    take_over(&cluster, &sessions);
    concurrently(&mut subjects, |subject| subject.run_pipelines(&address));

    for subject in &subjects {
        subject.check_totals();
    }
}
