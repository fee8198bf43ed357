//! Large batches of keys that live for a few milliseconds. Their removal has to keep up with them, or
//! dead keys would fill the memory and push out living ones.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::operator::Operator;
use crate::report::Check;
use crate::run::{Run, both, in_parallel};
use crate::{Result, command};

pub const NAME: &str = "short_ttls";

const WRITERS: usize = 6;
const BATCH: u64 = 1000;
const PIPELINE: u64 = 3;
const LENGTH: Duration = Duration::from_secs(10);
/// The time that the cluster gets to remove a key.
const GRACE: Duration = Duration::from_secs(2);
/// On a slow machine, a removal waits behind all batches that are in flight. So twice that many
/// keys may remain after the grace.
const MOST_OVERDUE: u64 = 2 * WRITERS as u64 * PIPELINE * BATCH;

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    let start = run.timeline.now();
    let goes_on = || run.timeline.since(start).length() < LENGTH;
    let surge = rng.u32(..);
    let written = AtomicU64::new(0);
    let before = removals(run);

    let write = |writer: usize| {
        let mut client = Client::new(run, NAME, writer);
        for round in (0..).take_while(|_| goes_on()) {
            let keys = |batch: u64| {
                let prefix = format!("app:{{tokens}}:{surge}:{writer}:{round}:{batch}");
                (0..BATCH).map(move |number| format!("{prefix}:{number}"))
            };
            let answers = if writer == 0 {
                vec![client.transaction(keys(0).map(|key| command!["SET", key, 1, "PX", 20]))]
            } else {
                // With a pipeline, the leader always has a write in flight.
                let set_all = |batch| {
                    let pairs: Vec<_> = keys(batch).map(|key| (key, 1)).collect();
                    command!["MSETEX", BATCH, pairs, "PX", 20]
                };
                client.pipeline(Kind::Write, &(0..PIPELINE).map(set_all).collect::<Vec<_>>())
            };
            let done = answers.iter().filter(|answer| answer.is_done()).count();
            written.fetch_add(done as u64 * BATCH, Ordering::Relaxed);
        }
    };
    let observe = || {
        let mut most_overdue = 0;
        while goes_on() {
            let due = written.load(Ordering::Relaxed);
            thread::sleep(GRACE);
            if let (Some(before), Some(now)) = (&before, removals(run)) {
                most_overdue = most_overdue.max(overdue(due, before, &now));
            }
        }
        most_overdue
    };
    let (_, most_overdue) = both(|| in_parallel(WRITERS, write), observe);

    run.report.count("keys with short TTLs", written.into_inner() as usize);
    if most_overdue > MOST_OVERDUE {
        let text = format!("{most_overdue} keys still took memory {GRACE:?} after they expired");
        run.report.suspect(Check::Expiry, run.timeline.since(start), text);
    }
    Ok(())
}

/// Returns how many keys each node has removed since its start, by shard, if all nodes answer.
fn removals(run: &Run) -> Option<Vec<Vec<u64>>> {
    let of_node = |node| {
        let info = Operator::new(run, node).info().ok()?;
        Some(info.number("expired_keys") + info.number("evicted_keys"))
    };
    (0..run.cluster.shard_count())
        .map(|shard| run.cluster.members(shard).map(of_node).collect())
        .collect()
}

/// Returns how many of the keys that are due no node has removed between two counts.
fn overdue(due: u64, before: &[Vec<u64>], now: &[Vec<u64>]) -> u64 {
    let in_shard = |(before, now): (&Vec<u64>, &Vec<u64>)| {
        before.iter().zip(now).map(|(before, now)| now.saturating_sub(*before)).max()
    };
    due.saturating_sub(before.iter().zip(now).filter_map(in_shard).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fastest_node_of_each_shard_counts() {
        let before = [vec![10, 500], vec![0, 0]];
        assert_eq!(overdue(100, &before, &[vec![40, 510], vec![0, 5]]), 65);
        assert_eq!(overdue(100, &before, &[vec![10, 700], vec![0, 0]]), 0);
    }
}
