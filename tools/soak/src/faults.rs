//! Kills, pauses and slow links of nodes, and the check of the time that a start takes.

use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustix::process::Signal;

use crate::cluster::address;
use crate::operator::{self, Operator};
use crate::plan::{ELECTION_TIMEOUT, REQUEST_TIMEOUT};
use crate::report::Check;
use crate::run::{Run, in_parallel};
use crate::timeline::Period;
use crate::{Result, command, slow_links};

/// A start fails if it takes this many times its goal.
const START_TOLERANCE: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    KillLeader,
    KillFollower,
    /// All nodes of a shard are killed together.
    KillShard,
    PauseLeader,
    PauseFollower,
    /// A follower runs for only a small part of the time, so it answers heartbeats but falls behind.
    SlowFollower,
    /// The leader's peer links have a finite rate and a delay, so every commit waits for them.
    SlowLeaderLinks,
    /// A follower's peer links have a finite rate and a delay, so it falls behind.
    SlowFollowerLinks,
}

impl Fault {
    pub const ALL: [Self; 8] = [
        Self::KillLeader,
        Self::KillFollower,
        Self::KillShard,
        Self::PauseLeader,
        Self::PauseFollower,
        Self::SlowFollower,
        Self::SlowLeaderLinks,
        Self::SlowFollowerLinks,
    ];

    /// Causes the fault in one shard, and ends it. Afterwards, all nodes run.
    pub fn inject(self, run: &Run, rng: &mut Rng) -> Result<()> {
        let shard = rng.usize(..run.plan.shards);
        let members: Vec<usize> = run.cluster.members(shard).collect();
        let leader = operator::leader(run, shard).unwrap_or(members[0]);
        let followers: Vec<usize> =
            members.iter().copied().filter(|&node| node != leader).collect();
        let victims = match self {
            Self::KillLeader | Self::PauseLeader | Self::SlowLeaderLinks => vec![leader],
            Self::KillShard => members,
            _ => vec![followers[rng.usize(..followers.len())]],
        };
        let length = match self {
            // This is long enough for the follower to miss several reads in a row.
            Self::SlowFollower => 6 * REQUEST_TIMEOUT,
            // This is long enough for an append to queue for more than an election timeout.
            Self::SlowLeaderLinks | Self::SlowFollowerLinks => ELECTION_TIMEOUT * rng.u32(4..=8),
            // Some faults end before an election can begin, and others after it.
            _ => ELECTION_TIMEOUT.mul_f64(0.2 + 3.8 * rng.f64()),
        };
        let names: Vec<&str> = victims.iter().map(|&node| &*run.cluster.nodes[node].name).collect();
        run.tell(&format!("{self:?}: {} for {length:.1?}", names.join(", ")));
        run.report.count(&format!("faults: {self:?}"), 1);

        match self {
            Self::KillLeader | Self::KillFollower | Self::KillShard => {
                let killed_at = run.timeline.now();
                victims.iter().for_each(|&node| run.cluster.nodes[node].kill());
                sleep(length);
                in_parallel(victims.len(), |place| restart(run, victims[place], killed_at))
                    .into_iter()
                    .collect()
            }
            Self::PauseLeader | Self::PauseFollower => {
                pause(run, victims[0], length);
                Ok(())
            }
            Self::SlowLeaderLinks | Self::SlowFollowerLinks => {
                slow_links::inject(run, victims[0], leader, length, rng);
                Ok(())
            }
            Self::SlowFollower => {
                let start = Instant::now();
                while start.elapsed() < length {
                    pause(run, victims[0], Duration::from_millis(270));
                    sleep(Duration::from_millis(30));
                }
                Ok(())
            }
        }
    }
}

fn pause(run: &Run, number: usize, length: Duration) {
    let node = &run.cluster.nodes[number];
    run.timeline.during(Period::Pause, || {
        node.signal(Signal::STOP);
        sleep(length);
        node.signal(Signal::CONT);
    });
}

/// The times of a node's start.
struct Start {
    /// The time until the node accepts connections, in which it loads its snapshot.
    loading: Duration,
    /// The time until it serves.
    total: Duration,
    cpu_time: Duration,
}

impl Start {
    fn goal(&self) -> Duration {
        Duration::from_secs(5) + 3 * self.loading
    }

    /// A start that has only waited for a busy machine or for an election isn't too slow.
    fn is_too_slow(&self) -> bool {
        self.total > START_TOLERANCE * self.goal() && self.cpu_time > self.goal()
    }
}

/// Starts a node, waits until it serves, and checks how long that took.
fn restart(run: &Run, number: usize, killed_at: Duration) -> Result<()> {
    let node = &run.cluster.nodes[number];
    let begun = run.timeline.now();
    node.start()?;
    let is_loading = || node.pid().is_some() && TcpStream::connect(address(node.port)).is_err();
    while is_loading() && run.timeline.since(begun).length() < operator::PATIENCE {
        sleep(Duration::from_millis(10));
    }
    let loading = run.timeline.since(begun).length();
    Operator::new(run, number).insist::<()>(&command!["PING"])?;
    let total = run.timeline.since(begun).length();
    let cpu_time = node.cpu_time().unwrap_or_default();
    let start = Start { loading, total, cpu_time };

    let text = format!(
        "{} serves after {:.1?}, with {loading:.1?} of loading and {cpu_time:.1?} of \
         CPU time; the goal is {:.1?}",
        node.name,
        start.total,
        start.goal()
    );
    run.tell(&text);
    // The node also has to catch up with a surge that it has missed, which has no such goal.
    if run.timeline.touches(Period::Overload, run.timeline.since(killed_at)) {
        run.report.peak("s, the longest start during a surge", start.total.as_secs_f64());
        return Ok(());
    }
    run.report.peak("s, the longest start", start.total.as_secs_f64());
    let percent = 100.0 * start.total.div_duration_f64(start.goal());
    run.report.peak("% of its goal, the slowest start", percent);
    if start.is_too_slow() {
        run.report.fail(Check::Start, text);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_fails_if_it_works_far_longer_than_its_snapshot_explains() {
        let is_too_slow = |seconds: [u64; 3]| {
            let [loading, total, cpu_time] = seconds.map(Duration::from_secs);
            Start { loading, total, cpu_time }.is_too_slow()
        };
        assert!(is_too_slow([1, 30, 20]));
        assert!(!is_too_slow([4, 30, 20]));
        assert!(!is_too_slow([1, 30, 2]));
    }
}
