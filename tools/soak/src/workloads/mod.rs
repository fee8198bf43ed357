//! The application. Each workload is one file with a function `perform`, and one row in a table here.
//!
//! A *steady* workload runs at a low rate from the first phase to the last, and then checks what it
//! has seen. A *surge* loads the cluster for some seconds, and removes its keys afterwards. Only one
//! surge runs at a time.
//!
//! The *patterns* are steady workloads that applications commonly build on Redis. They also run on a
//! real Redis, as the control.
//!
//! All keys and channels begin with `app:`, to which the restricted user is confined. Keys that one
//! command uses together share a hash tag. A key whose history is checked has no TTL, so that a full
//! cache doesn't evict it.

mod history;
mod queue;

mod bursts;
mod busy_stream;
mod cache;
mod counters;
mod expiry;
mod fan_out;
mod groups;
mod growing_scripts;
mod large_reads;
mod limiters;
mod locks;
mod logins;
mod messages;
mod moves;
mod pops;
mod readiness;
mod registers;
mod results;
mod semaphore;
mod short_ttls;
mod small_results;
mod stores;
mod tracking;
mod transfers;

use std::thread;

use fastrand::Rng;
use redis::Cmd;

use crate::Result;
use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::plan::{Plan, REQUEST_TIMEOUT};
use crate::report::Check;
use crate::run::{Run, in_parallel};
use crate::timeline::Period;

/// The number of clients at each node in [`at_each_client`]. The semaphore has fewer tokens, so the
/// clients of one node could keep all of them to themselves.
const CLIENTS_PER_NODE: usize = 3;

const STEADY: [Workload; 15] = [
    Workload { name: registers::NAME, perform: registers::perform },
    Workload { name: counters::NAME, perform: counters::perform },
    Workload { name: locks::NAME, perform: locks::perform },
    Workload { name: transfers::NAME, perform: transfers::perform },
    Workload { name: cache::NAME, perform: cache::perform },
    Workload { name: expiry::NAME, perform: expiry::perform },
    Workload { name: pops::NAME, perform: pops::perform },
    Workload { name: moves::NAME, perform: moves::perform },
    Workload { name: groups::NAME, perform: groups::perform },
    Workload { name: messages::NAME, perform: messages::perform },
    Workload { name: readiness::NAME, perform: readiness::perform },
    Workload { name: results::NAME, perform: results::perform },
    Workload { name: semaphore::NAME, perform: semaphore::perform },
    Workload { name: limiters::NAME, perform: limiters::perform },
    Workload { name: tracking::NAME, perform: tracking::perform },
];

const PATTERNS: [&str; 9] = [
    locks::NAME,
    pops::NAME,
    moves::NAME,
    groups::NAME,
    messages::NAME,
    results::NAME,
    semaphore::NAME,
    limiters::NAME,
    tracking::NAME,
];

const SURGES: [Workload; 9] = [
    Workload { name: bursts::NAME, perform: bursts::perform },
    Workload { name: stores::NAME, perform: stores::perform },
    Workload { name: growing_scripts::NAME, perform: growing_scripts::perform },
    Workload { name: busy_stream::NAME, perform: busy_stream::perform },
    Workload { name: short_ttls::NAME, perform: short_ttls::perform },
    Workload { name: small_results::NAME, perform: small_results::perform },
    Workload { name: large_reads::NAME, perform: large_reads::perform },
    Workload { name: fan_out::NAME, perform: fan_out::perform },
    Workload { name: logins::NAME, perform: logins::perform },
];

#[derive(Clone, Copy)]
pub struct Workload {
    pub name: &'static str,
    /// It returns an error if it can't go on, and reports broken promises by itself.
    perform: fn(&Run, &mut Rng) -> Result<()>,
}

impl Workload {
    /// Whether it gives the nodes much to apply, so that a slow one falls behind.
    pub fn makes_a_backlog(self) -> bool {
        self.name == bursts::NAME
    }

    fn is_pattern(self) -> bool {
        PATTERNS.contains(&self.name)
    }

    /// Whether it can run on the servers of this plan.
    fn suits(self, plan: &Plan) -> bool {
        if plan.is_control {
            return self.is_pattern();
        }
        // With shards, tracking needs the port for clients of Redis Cluster.
        self.name != tracking::NAME || plan.shards == 1
    }

    pub fn perform(self, run: &Run, rng: &mut Rng) {
        if let Err(error) = (self.perform)(run, rng) {
            run.report.fail(Check::Progress, format!("{}: {error}", self.name));
        }
    }
}

pub struct Selection {
    pub steady: Vec<Workload>,
    pub surges: Vec<Workload>,
}

/// Returns the workloads that the plan names and that suit it. An empty list names all of them, and
/// `steady`, `surges` and `patterns` each stand for a whole table.
pub fn select(plan: &Plan) -> Result<Selection> {
    let only = &plan.only;
    let workloads = STEADY.iter().chain(&SURGES).map(|workload| workload.name);
    let names: Vec<&str> = ["steady", "surges", "patterns"].into_iter().chain(workloads).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("ONLY={unknown}: use some of {}", names.join(", ")));
    }
    let is_named = |wanted: &str| only.is_empty() || only.iter().any(|name| name == wanted);
    let chosen = |group: &str, table: &[Workload]| {
        let is_wanted = |workload: &Workload| {
            let is_wanted_pattern = workload.is_pattern() && is_named("patterns");
            is_named(group) || is_named(workload.name) || is_wanted_pattern
        };
        table.iter().copied().filter(is_wanted).filter(|workload| workload.suits(plan)).collect()
    };
    let selection =
        Selection { steady: chosen("steady", &STEADY), surges: chosen("surges", &SURGES) };
    if !plan.is_control && selection.steady.is_empty() && selection.surges.is_empty() {
        return Err(format!("ONLY={} can't run with shards: use SHARDS=1", only.join(",")));
    }
    Ok(selection)
}

fn client_count(run: &Run) -> usize {
    CLIENTS_PER_NODE * run.node_count()
}

/// Runs `work` with the number of each client, on a thread for each. [`Client::new`] spreads these
/// numbers evenly over the nodes.
fn at_each_client<T: Send>(run: &Run, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    in_parallel(client_count(run), work)
}

/// Deletes the keys of a surge. If they stayed, they could keep the cluster full in a calm phase.
fn clean_up(run: &Run, client: &mut Client, delete: Cmd) -> Result<()> {
    client.insist::<()>(Kind::Write, delete.clone())?;
    // A write whose client has lost its connection can still arrive after the deletion.
    if run.timeline.is_in(Period::Faults) {
        thread::sleep(REQUEST_TIMEOUT);
        client.insist::<()>(Kind::Write, delete)?;
    }
    Ok(())
}

/// Returns random bytes, which take their full size in a snapshot too.
fn noise(rng: &mut Rng, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    rng.fill(&mut bytes);
    bytes
}

/// Returns the number of a random node.
fn any_node(run: &Run, rng: &mut Rng) -> usize {
    rng.usize(..run.cluster.lasting_nodes)
}
