//! The plan of a run: what the seed and the environment variables choose, and the limits that follow.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use fastrand::Rng;

use crate::Result;

pub const MIB: u64 = 1 << 20;
pub const VOTERS_PER_SHARD: usize = 3;
/// The election timeout is long, because all nodes and all clients share one machine.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// The largest value that one command of a workload stores: the result of a long ZUNIONSTORE.
const LARGEST_VALUE: u64 = 8 * MIB;
/// The numbers of I/O threads from which a seed chooses. Half of all runs have the default.
const IO_THREADS: [u8; 4] = [1, 1, 2, 4];

pub struct Plan {
    pub seed: u64,
    pub minutes: f64,
    /// Whether the patterns run on a real Redis, without faults, TLS or a memory limit.
    pub is_control: bool,
    pub shards: usize,
    /// Whether a further shard of one node, the *visitor*, is added and removed all the time.
    pub has_visitor: bool,
    /// Whether the cluster requires TLS and a password, and the application has a restricted user.
    pub is_secure: bool,
    /// Whether the cluster is kept at its memory limit, and evicts keys that have a TTL.
    pub is_full: bool,
    /// Whether each shard has a read replica, which is the last of its nodes.
    pub has_read_replicas: bool,
    /// The value of `--io-threads` on all nodes.
    pub io_threads: u8,
    /// The names of the selected workloads. An empty list selects all of them.
    pub only: Vec<String>,
    pub cached: PathBuf,
    pub cachecli: PathBuf,
    /// The folder for the data, the logs and the histories of this run.
    pub folder: PathBuf,
}

impl Plan {
    /// Makes the plan from the variables that `lookup` returns. An empty one counts as not set.
    pub fn new(lookup: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let text = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let choice = |name: &str, no: &str, yes: &str, random: bool| match text(name) {
            None => Ok(random),
            Some(value) if value == no || value == yes => Ok(value == yes),
            Some(value) => Err(format!("{name}={value}: use {no} or {yes}")),
        };
        let path = |name: &str, default: &str| PathBuf::from(text(name).unwrap_or(default.into()));

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let seed = number("SEED", text("SEED"), now)?;
        let is_control = choice("CONTROL", "0", "1", false)?;
        let minutes = number("MINUTES", text("MINUTES"), if is_control { 0.25 } else { 20.0 })?;
        if !(0.0..=1440.0).contains(&minutes) {
            return Err(format!("MINUTES={minutes}: use 0 to 1440"));
        }
        // Every choice is generated even if it is forced, so that forcing one leaves the others
        // alone.
        let mut rng = Rng::with_seed(seed);
        let has_two_shards = choice("SHARDS", "1", "2", rng.bool())?;
        let is_secure = choice("TLS", "0", "1", rng.bool())?;
        let is_full = choice("FULL", "0", "1", rng.bool())?;
        let has_read_replicas = choice("REPLICAS", "0", "1", rng.bool())?;
        let io_threads =
            number("THREADS", text("THREADS"), IO_THREADS[rng.usize(..IO_THREADS.len())])?;
        if !(1..=64).contains(&io_threads) {
            return Err(format!("THREADS={io_threads}: use 1 to 64"));
        }
        let has_visitor = choice("MOVES", "0", "1", false)? && !is_control;
        let only = text("ONLY").unwrap_or_default().replace(',', " ");
        Ok(Self {
            seed,
            minutes,
            is_control,
            // Some workloads need commands that only a cluster without shards has.
            shards: if (has_two_shards || has_visitor) && !is_control { 2 } else { 1 },
            has_visitor,
            is_secure: is_secure && !is_control,
            is_full: is_full && !is_control,
            has_read_replicas: has_read_replicas && !is_control,
            io_threads: if is_control { 1 } else { io_threads },
            only: only.split_whitespace().map(str::to_owned).collect(),
            cached: path("CACHED", "target/release/cached"),
            cachecli: path("CACHECLI", "target/release/cachecli"),
            folder: path("RESULTS", "target/soak").join(format!("{seed}-{}", std::process::id())),
        })
    }

    /// Returns the command that repeats this run.
    pub fn command(&self) -> String {
        let Self { seed, minutes, shards, .. } = self;
        let (tls, full) = (u8::from(self.is_secure), u8::from(self.is_full));
        let mut command = format!("make soak SEED={seed} MINUTES={minutes}");
        if self.is_control {
            command += " CONTROL=1";
        } else {
            let replicas = u8::from(self.has_read_replicas);
            command += &format!(" SHARDS={shards} TLS={tls} FULL={full} REPLICAS={replicas}");
            command += &format!(" THREADS={}", self.io_threads);
        }
        if self.has_visitor {
            command += " MOVES=1";
        }
        if !self.only.is_empty() {
            command += &format!(" ONLY={}", self.only.join(","));
        }
        command
    }

    /// Returns a generator of its own for each purpose and number, such as a workload's third client.
    pub fn rng(&self, purpose: &str, number: usize) -> Rng {
        let mix = |seed: u64, part: u64| Rng::with_seed(seed ^ part).u64(..);
        let parts = purpose.bytes().map(u64::from).chain([number as u64]);
        Rng::with_seed(parts.fold(self.seed, mix))
    }

    pub fn nodes_per_shard(&self) -> usize {
        VOTERS_PER_SHARD + usize::from(self.has_read_replicas)
    }

    pub fn length(&self) -> Duration {
        Duration::from_secs_f64(60.0 * self.minutes)
    }

    /// Returns `maxmemory` of each shard.
    pub fn memory_limit(&self) -> u64 {
        if self.is_full { 32 * MIB } else { 64 * MIB }
    }

    /// Returns the size that the data set of a node must never exceed.
    pub fn ceiling(&self) -> u64 {
        let limit = self.memory_limit();
        limit + (limit / 8).max(64 * MIB) + LARGEST_VALUE
    }

    /// Returns how many bytes a workload tries to store in order to break through the ceiling.
    pub fn excess(&self) -> u64 {
        self.ceiling() * 3 / 2
    }
}

fn number<T: FromStr>(name: &str, text: Option<String>, default: T) -> Result<T> {
    let Some(text) = text else { return Ok(default) };
    text.parse().map_err(|_| format!("{name}={text}: use a number"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(input: &str) -> Result<Plan> {
        Plan::new(|name| {
            let value = input.split(' ').find_map(|pair| pair.strip_prefix(&format!("{name}=")));
            value.map(str::to_owned)
        })
    }

    #[test]
    fn seeds_generate_every_kind_of_cluster() {
        let plans = (0..1000).map(|seed| plan(&format!("SEED={seed}")).unwrap());
        let kinds: BTreeSet<_> = plans
            .map(|plan| {
                (plan.shards, plan.is_secure, plan.is_full, plan.has_read_replicas, plan.io_threads)
            })
            .collect();
        assert_eq!(kinds.len(), 48);
    }

    #[test]
    fn the_printed_command_makes_the_same_plan() {
        let command = plan("SEED=7 MOVES=1 TLS= ONLY=locks,cache").unwrap().command();
        assert!(command.contains("SHARDS=2") && command.ends_with("ONLY=locks,cache"), "{command}");
        assert_eq!(plan(&command).unwrap().command(), command);
    }

    #[test]
    fn the_control_ignores_the_settings_of_the_cluster() {
        let control = plan("SEED=7 CONTROL=1 SHARDS=2 TLS=1 FULL=1").unwrap();
        assert!(control.shards == 1 && !control.is_secure && !control.is_full);
        assert_eq!(control.command(), "make soak SEED=7 MINUTES=0.25 CONTROL=1");
    }

    #[test]
    fn wrong_values_are_refused() {
        for input in ["SHARDS=3", "TLS=yes", "MINUTES=-1", "MINUTES=NaN", "SEED=x", "THREADS=0"] {
            assert!(plan(input).is_err_and(|error| error.starts_with(input)), "{input}");
        }
    }
}
