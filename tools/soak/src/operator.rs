//! What an operator does: bootstrapping the cluster, asking its nodes, and waiting until all of
//! them serve.
//!
//! These requests aren't part of the application, so their errors and delays aren't checked.

use std::thread;
use std::time::{Duration, Instant};

use redis::{Cmd, FromRedisValue, InfoDict};

use crate::cluster::{VISITOR, address};
use crate::plan::{ELECTION_TIMEOUT, REQUEST_TIMEOUT};
use crate::report::Check;
use crate::run::Run;
use crate::{Result, command};

/// The longest wait for a cluster whose nodes all run. A healthy one needs far less.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// The permissions of the application in a cluster with a password.
const PERMISSIONS: [&str; 6] = ["~app:*", "&app:*", "+@all", "-@dangerous", "+sort", "+info"];

/// An administrator's connection to one node. It is opened again after an error.
pub struct Operator<'a> {
    run: &'a Run,
    node: usize,
    connection: Option<redis::Connection>,
}

impl<'a> Operator<'a> {
    pub fn new(run: &'a Run, node: usize) -> Self {
        Self { run, node, connection: None }
    }

    pub fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T> {
        let cluster = &self.run.cluster;
        let node = &cluster.nodes[self.node];
        if node.pid().is_none() {
            return Err(format!("{} is down", node.name));
        }
        let failed = |error| format!("{}: {error}", node.name);
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => cluster
                .connect(self.node, cluster.admin.as_ref(), REQUEST_TIMEOUT)
                .map_err(failed)?,
        };
        connection.set_read_timeout(Some(2 * REQUEST_TIMEOUT)).map_err(failed)?;
        let reply = command.query(&mut connection).map_err(failed)?;
        self.connection = Some(connection);
        Ok(reply)
    }

    pub fn info(&mut self) -> Result<Info> {
        self.ask(&command!["INFO"]).map(Info)
    }

    /// Repeats a command until it succeeds.
    pub fn insist<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T> {
        let node = &self.run.cluster.nodes[self.node];
        let start = Instant::now();
        loop {
            match self.ask(command) {
                Ok(reply) => return Ok(reply),
                Err(error) if node.pid().is_none() => return Err(error),
                Err(error) if start.elapsed() > PATIENCE => {
                    return Err(format!("gave up after {PATIENCE:?} of waiting for {error}"));
                }
                Err(_) => thread::sleep(Duration::from_millis(100)),
            }
        }
    }
}

/// A reply to INFO.
pub struct Info(InfoDict);

impl Info {
    pub fn number(&self, field: &str) -> u64 {
        self.0.get(field).unwrap_or_else(|| panic!("INFO has no number `{field}`"))
    }

    pub fn is_leader(&self) -> bool {
        self.0.get::<String>("raft_role").is_some_and(|role| role == "leader")
    }
}

/// Starts all nodes, and makes one cluster of them.
pub fn bootstrap(run: &Run) -> Result<()> {
    let Run { plan, cluster, .. } = run;
    for node in &cluster.nodes {
        node.start()?;
    }
    for shard in 0..plan.shards {
        let timeout = ELECTION_TIMEOUT.as_millis().to_string();
        let mut operator = Operator::new(run, cluster.members(shard).start);
        operator.insist::<()>(&command!["CONFIG", "SET", "election-timeout-ms", timeout])?;
    }
    for node in cluster.members(0) {
        Operator::new(run, node).insist::<()>(&command!["PING"])?;
    }
    if let Some(login) = &cluster.application {
        let password = format!(">{}", login.password);
        let create = command!["ACL", "SETUSER", &login.user, "on", password, &PERMISSIONS];
        Operator::new(run, 0).insist::<()>(&create)?;
        administer_patiently(run, &["tls", "require"])?;
    }
    for shard in 1..plan.shards {
        let member = address(cluster.nodes[cluster.members(shard).start].port);
        administer_patiently(run, &["shards", "add", "--yes", &member])?;
    }
    settle(run)
}

/// Adds and removes the visitor until the run ends.
pub fn move_slots(run: &Run) {
    const DONE: &str = "shards added or removed";
    let Some(visitor) = run.cluster.nodes.last().filter(|_| run.plan.has_visitor) else { return };
    let address = address(visitor.port);
    // A surge may fill the cache while the slots move, so the tool's forecast would mean little.
    let add = ["shards", "add", "--yes", "--force", &address];
    let remove = ["shards", "remove", "--force", VISITOR];
    let mut is_added = false;
    while run.goes_on_after(1000) {
        match run.cluster.administer(&run.plan, if is_added { &remove } else { &add }) {
            // A fault may make `cachecli` exit, but the moves go on.
            Err(error) if !error.contains("removed already") => {
                run.tell(error.rsplit("has failed: ").next().unwrap_or_default());
            }
            _ => {
                is_added = !is_added;
                run.report.count(DONE, 1);
            }
        }
    }
    if run.report.counted(DONE) == 0 {
        run.report.fail(Check::Progress, "the visitor never got its slots".to_owned());
    }
}

/// Repeats a command of `cachecli` that is refused while a member is still joining.
fn administer_patiently(run: &Run, arguments: &[&str]) -> Result<()> {
    let start = Instant::now();
    loop {
        match run.cluster.administer(&run.plan, arguments) {
            Err(_) if start.elapsed() < 5 * REQUEST_TIMEOUT => {
                thread::sleep(Duration::from_secs(1))
            }
            result => return result,
        }
    }
}

/// Waits until every node is ready, takes writes, and has applied all that was committed before.
pub fn settle(run: &Run) -> Result<()> {
    // So many keys reach every shard.
    let keys: Vec<String> = (0..16).map(|number| format!("probe:{number}")).collect();
    let results = run.at_each_node(|node| {
        let mut operator = Operator::new(run, node);
        operator.insist::<()>(&command!["DEL", &keys])?;
        operator.insist::<()>(&command!["EXISTS", &keys])?;
        operator.insist::<()>(&command!["PING"])
    });
    results.into_iter().collect()
}

/// Returns the highest term in each shard.
pub fn terms(run: &Run) -> Result<Vec<u64>> {
    let mut terms = vec![0; run.cluster.shard_count()];
    for (number, node) in run.cluster.nodes.iter().enumerate() {
        let info = Info(Operator::new(run, number).insist(&command!["INFO"])?);
        terms[node.shard] = info.number("raft_term").max(terms[node.shard]);
    }
    Ok(terms)
}

/// Returns the node that leads a shard, unless an election is in progress.
pub fn leader(run: &Run, shard: usize) -> Option<usize> {
    let leads = |&node: &usize| Operator::new(run, node).info().is_ok_and(|info| info.is_leader());
    run.cluster.members(shard).find(leads)
}
