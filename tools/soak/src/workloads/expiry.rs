//! Keys with TTLs of a few seconds, each of which is written once. A key disappears at about its
//! expiry time, and once any client has seen it gone, it stays gone at every node.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use fastrand::Rng;

use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::report::Check;
use crate::run::Run;
use crate::timeline::Span;
use crate::{Locked, Result, command};

pub const NAME: &str = "expiry";

/// The cluster's clock may differ from ours by this much within the life of a key.
const TOLERANCE: Duration = Duration::from_secs(1);
/// The number of living keys of one client.
const LIVING: usize = 8;

/// A key whose SET was acknowledged.
struct Lease {
    key: String,
    set: Span,
    ttl: Duration,
}

impl Lease {
    /// Returns what is wrong with a read of the key, if the cluster's clock has run evenly.
    fn problem(&self, read: Span, exists: bool, may_be_evicted: bool) -> Option<&'static str> {
        if exists && read.start > self.set.end + self.ttl + TOLERANCE {
            return Some("has outlived");
        }
        if !exists && !may_be_evicted && read.end + TOLERANCE < self.set.start + self.ttl {
            return Some("has expired before");
        }
        None
    }
}

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let gone = Mutex::new(Vec::new());
    run.at_each_node(|node| work(run, node, &gone));

    let mut client = Client::new(run, NAME, 0);
    for keys in gone.locked().chunks(500) {
        let count: usize = client.insist(Kind::Read, command!["EXISTS", keys])?;
        if count > 0 {
            let text = format!("{count} expired keys from {} on are back at the end", keys[0]);
            run.report.fail(Check::Expiry, text);
        }
    }
    Ok(())
}

fn work(run: &Run, node: usize, gone: &Mutex<Vec<String>>) {
    let mut rng = run.plan.rng(NAME, node);
    let mut client = Client::new(run, NAME, node);
    let mut leases = VecDeque::new();
    let mut written = 0;
    while run.goes_on_after(rng.u64(..200)) {
        if leases.len() < LIVING {
            written += 1;
            let key = format!("app:lease:{node}:{written}");
            let milliseconds = rng.u64(10..5000);
            let answer = client.write(command!["SET", &key, 1, "PX", milliseconds]);
            if answer.is_done() {
                let ttl = Duration::from_millis(milliseconds);
                leases.push_back(Lease { key, set: answer.span, ttl });
            }
        }
        if let Some(lease) = leases.pop_front() {
            if is_gone(run, &mut client, &lease) {
                gone.locked().push(lease.key);
            } else {
                leases.push_back(lease);
            }
        }

        // The keys that have just expired are the most likely to come back.
        let recent: Vec<String> = gone.locked().iter().rev().take(20).cloned().collect();
        if !recent.is_empty() {
            let answer = client.read(command!["EXISTS", &recent]);
            if answer.reply::<usize>().is_some_and(|count| count > 0) {
                let text = format!("one of the expired {recent:?} is back ({})", answer.span);
                run.report.fail(Check::Expiry, text);
            }
        }
    }
}

fn is_gone(run: &Run, client: &mut Client, lease: &Lease) -> bool {
    let answer = client.read(command!["EXISTS", &lease.key]);
    let Some(exists) = answer.reply() else { return false };
    if let Some(problem) = lease.problem(answer.span, exists, run.plan.is_full) {
        let text = format!("{} {problem} its TTL of {:?}", lease.key, lease.ttl);
        run.report.suspect(
            Check::Expiry,
            Span { start: lease.set.start, end: answer.span.end },
            text,
        );
    }
    !exists
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_disappears_far_from_its_expiry_time_is_rejected() {
        let ttl = Duration::from_secs(10);
        let lease = Lease { key: String::new(), set: Span::seconds(0, 2), ttl };
        assert_eq!(lease.problem(Span::seconds(14, 15), true, true), Some("has outlived"));
        assert_eq!(lease.problem(Span::seconds(12, 20), true, false), None);
        assert_eq!(lease.problem(Span::seconds(5, 6), false, false), Some("has expired before"));
        assert_eq!(lease.problem(Span::seconds(5, 6), false, true), None);
        assert_eq!(lease.problem(Span::seconds(5, 10), false, false), None);
    }
}
