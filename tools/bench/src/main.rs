//! Compares raftcache with redis, valkey, memcached and etcd under the same load: `make bench`.
//!
//! All servers run on this machine, hold the same keys, and are measured in turn with the same
//! requests. The load generator verifies the values that it reads. At the end all nodes of
//! raftcache are killed, and every acknowledged write has to be found again. The run fails only if
//! a value is wrong or an acknowledged write is missing. Where raftcache is slower than intended,
//! the table shows it.
//!
//! The Makefile passes the settings as environment variables:
//!
//! ```text
//! CACHED, CACHECLI   the two binaries of raftcache
//! BUILD_NAME         how they were built, such as "profile-guided" or "release"; optional
//! RELEASED           the directory with an optimized build of the last release; optional
//! NODE_PACKAGES      the directory in which BullMQ is installed; optional
//! WORK               an empty directory on the disk to measure
//! RESULTS            the directory for the table, the JSON file and the README's chart
//! QUICK              if set, the run is too short for figures and only shows that it works
//! ONLY               measures only the rows whose title contains this text, such as "commands";
//!                    `|` separates several texts
//! TLS                if 1, the rows about commands are also measured with TLS
//! ROUNDS             the number of rounds in the rows about commands; optional
//! ```
//!
//! These measurements run only if `ONLY` is their name:
//!
//! ```text
//! stability          counts the elections in an hour of slow syncs and pauses
//! replicas           measures what a read replica costs the writes
//! zones              puts a round trip of 1 ms between the nodes
//! links              measures catching up, joining and a backup at 200 Mbit/s and 80 ms
//! scale              compares twenty million keys with two million
//! large-failover     kills leaders that hold twenty million keys
//! ```

mod applications;
mod bullmq;
mod chart;
mod collections;
mod commands;
mod delay;
mod durability;
mod facts;
mod failover;
mod history;
mod import;
mod large_delete;
mod links;
#[expect(dead_code, reason = "cachecli uses the rest")]
#[path = "../../cachecli/load/mod.rs"]
mod load;
mod many_keys;
mod noise;
mod process;
mod read_replicas;
mod readme_chart;
mod relay;
mod resp_client;
#[path = "../../cachecli/resp_codec.rs"]
mod resp_codec;
mod restarts;
mod rows;
mod scale;
mod servers;
mod shapes;
mod shards;
mod slow_disk;
mod snapshots;
mod stability;
mod table;
mod throughput;
mod tls;
mod zones;

use std::env;
use std::error::Error;
use std::fs;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use rows::Row;
use servers::ours::Binaries;

/// The load generator asks for this fact about sockets. The comparison runs only on Linux.
const SHORT_READ_EMPTIES_SOCKET: bool = true;

/// A result, or an error whose text explains it.
pub type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The settings of a run.
pub struct Settings {
    pub binaries: Binaries,
    /// How the binaries were built, such as "profile-guided".
    pub build_name: String,
    /// The binaries of the last release, if they have been built.
    pub released: Option<Binaries>,
    /// The directory in which BullMQ is installed, if it is.
    pub node_packages: Option<PathBuf>,
    /// The directory for the data of all servers.
    pub dir: PathBuf,
    pub results: PathBuf,
    pub only: String,
    pub is_quick: bool,
    /// Number of files that a process may have open.
    pub descriptors: u64,
    pub rounds: usize,
    /// The duration of each measurement.
    pub duration: Duration,
    /// Number of rounds in the rows about zones, which have many servers.
    pub paired_rounds: u64,
    /// Number of rounds in the rows about commands. An even number gives both orders of the
    /// servers the same weight.
    pub command_rounds: u64,
    /// How long the load runs before each measurement in the rows about commands.
    pub command_warm_up: Duration,
    /// The duration of each such measurement.
    pub command_load: Duration,
    /// Whether the rows about commands also have servers with TLS.
    pub has_tls: bool,
    pub keys: u64,
    /// Number of keys in the rows about memory, restarts and snapshots.
    pub many_keys: u64,
    /// Number of times that the leader is killed.
    pub kills: usize,
    /// How long clients write while all nodes are restarted.
    pub restart_load: Duration,
    /// In the rows about snapshots: the size of the log at which a node takes one, and how long
    /// clients write.
    pub snapshot_log_bytes: u64,
    pub snapshot_load: Duration,
    /// How long clients write while syncs are slow and nodes are paused.
    pub stability_load: Duration,
}

impl Settings {
    fn of_environment() -> Outcome<Self> {
        let variable =
            |name| env::var(name).map_err(|_| format!("{name} is not set; see make bench"));
        let optional = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let is_quick = optional("QUICK").is_some();
        let command_rounds = match optional("ROUNDS") {
            Some(text) => text
                .parse::<NonZeroU64>()
                .map_err(|_| format!("ROUNDS={text}: use a whole number of at least 1"))?
                .get(),
            None if is_quick => 1,
            None => 4,
        };
        let released = env::var_os("RELEASED").map(PathBuf::from).map(|dir| Binaries {
            cached: dir.join("cached"),
            cachecli: dir.join("cachecli"),
            launcher: Vec::new(),
            // Releases up to 0.8 have another default.
            flags: &["--read-mode", "read-index"],
        });
        let node_packages = env::var_os("NODE_PACKAGES").map(PathBuf::from);
        Ok(Self {
            node_packages: node_packages.filter(|dir| dir.join("node_modules/bullmq").exists()),
            released: released.filter(|binaries| binaries.cached.exists()),
            binaries: Binaries {
                cached: variable("CACHED")?.into(),
                cachecli: variable("CACHECLI")?.into(),
                launcher: Vec::new(),
                flags: &[],
            },
            build_name: optional("BUILD_NAME").unwrap_or_else(|| "unknown".to_owned()),
            dir: variable("WORK")?.into(),
            results: variable("RESULTS")?.into(),
            only: env::var("ONLY").unwrap_or_default(),
            is_quick,
            descriptors: raise_descriptor_limit(),
            rounds: if is_quick { 2 } else { 5 },
            duration: Duration::from_millis(if is_quick { 500 } else { 2000 }),
            paired_rounds: if is_quick { 1 } else { 3 },
            command_rounds,
            command_warm_up: Duration::from_millis(if is_quick { 20 } else { 500 }),
            command_load: Duration::from_millis(if is_quick { 100 } else { 3000 }),
            has_tls: is_quick || optional("TLS").is_some_and(|value| value != "0"),
            keys: if is_quick { 10_000 } else { 100_000 },
            many_keys: if is_quick { 50_000 } else { 1_000_000 },
            kills: if is_quick { 3 } else { 20 },
            restart_load: Duration::from_secs(if is_quick { 2 } else { 15 }),
            snapshot_log_bytes: if is_quick { 1 << 20 } else { 64 << 20 },
            snapshot_load: Duration::from_secs(if is_quick { 1 } else { 15 }),
            stability_load: Duration::from_secs(if is_quick { 1 } else { 3600 }),
        })
    }

    /// Returns the binaries of the last release, or the note for a cell that lacks them.
    pub fn release(&self) -> Outcome<&Binaries> {
        Ok(self.released.as_ref().ok_or("skipped: `make bench-release` builds it")?)
    }

    /// Whether to measure the row with this title.
    pub fn wants(&self, title: &str) -> bool {
        self.only.split('|').any(|text| title.contains(text))
    }

    /// Whether to make a measurement that takes long, and so has to be
    /// asked for by its name.
    fn wants_long(&self, name: &str) -> bool {
        self.only.split('|').any(|text| text == name) || (self.is_quick && self.only.is_empty())
    }
}

/// Returns why a measurement with this many clients has to be skipped, if it has to. A server needs
/// descriptors for other files, too: etcd keeps 150, and a client for which none is left waits for
/// ever.
fn too_many(clients: usize, descriptors: u64) -> Option<String> {
    let is_too_many = descriptors < clients as u64 + 200;
    is_too_many.then(|| format!("skipped: {descriptors} descriptors are allowed"))
}

/// Raises the limit of open files for this process and all that it starts. Returns the new limit.
fn raise_descriptor_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    if raised.is_ok() { maximum } else { current }.unwrap_or(u64::MAX)
}

fn measure(settings: &Settings) -> Outcome<Vec<Row>> {
    let mut rows = throughput::measure(settings)?;
    rows.extend(commands::measure(settings)?);
    rows.extend(slow_disk::measure(settings)?);
    if settings.wants(failover::KILLS) {
        rows.extend(failover::measure_kills(settings)?);
    }
    if settings.wants(failover::RESTARTS) {
        rows.push(failover::measure_restarts(settings)?);
    }
    rows.extend(snapshots::measure(settings)?);
    if many_keys::TITLES.iter().any(|title| settings.wants(title)) {
        rows.extend(many_keys::measure(settings)?);
    }
    if settings.wants(restarts::TITLE) {
        rows.extend(restarts::measure(settings)?);
    }
    rows.extend(collections::measure(settings)?);
    rows.extend(shapes::measure(settings)?);
    rows.extend(applications::measure(settings)?);
    rows.extend(import::measure(settings)?);
    rows.extend(history::measure(settings)?);
    rows.extend(large_delete::measure(settings)?);
    rows.extend(shards::measure(settings)?);
    if settings.wants_long("stability") {
        rows.push(stability::measure(settings)?);
    }
    if settings.wants_long("replicas") {
        rows.extend(read_replicas::measure(settings)?);
    }
    if settings.wants_long("zones") {
        rows.extend(zones::measure(settings)?);
    }
    if settings.wants_long("links") {
        rows.extend(links::measure(settings)?);
    }
    if settings.wants_long("scale") {
        rows.extend(scale::measure(settings)?);
    }
    if settings.wants_long("large-failover") {
        rows.push(failover::measure_large_kills(settings)?);
    }
    rows.push(durability::check(settings)?);
    Ok(rows)
}

fn run() -> Outcome<()> {
    let settings = Settings::of_environment()?;
    let facts = facts::collect(&settings)?;
    let fact = |of| facts.iter().find(|(name, _)| *name == of).map_or("", |(_, fact)| fact);
    let caption =
        format!("Medians, {}, {}, {} build", fact("processor"), fact("raftcache"), fact("build"));
    let named = facts.iter().map(|(name, fact)| ((*name).to_owned(), json!(fact)));
    let named: serde_json::Map<_, _> = named.collect();
    let write = |name, text: &str| fs::write(settings.results.join(name), text);
    fs::create_dir_all(&settings.results)?;

    let rows = measure(&settings)?;
    let table = table::render(&facts, &rows);
    println!("{table}");
    let json = rows.iter().map(Row::json).collect::<Vec<_>>();
    write("results.md", &table)?;
    write("results.json", &format!("{:#}\n", json!({ "facts": named, "rows": json })))?;

    let peers = [fact("etcd"), fact("valkey")];
    if let Some(chart) = readme_chart::render(&rows, &caption, &peers) {
        write("readme.svg", &chart)?;
    }
    Ok(())
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("bench: {reason}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 1,024 descriptors, etcd accepted 874 clients and let the others wait for ever.
    #[test]
    fn measurements_with_too_few_descriptors_are_skipped() {
        assert_eq!(too_many(50, 1024), None);
        assert_eq!(too_many(875, 1024).as_deref(), Some("skipped: 1024 descriptors are allowed"));
        assert_eq!(too_many(10_000, 20_000), None);
    }
}
