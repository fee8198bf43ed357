//! A load balancer's view: a node that keeps failing reads must stop answering PING with PONG.

use std::time::Duration;

use fastrand::Rng;

use crate::checkers::answers::Kind;
use crate::client::{Client, Outcome};
use crate::operator::Operator;
use crate::plan::REQUEST_TIMEOUT;
use crate::report::Check;
use crate::run::{Run, in_parallel};
use crate::timeline::Span;
use crate::{Result, command};

pub const NAME: &str = "readiness";

/// A node may stay ready for this long while its reads fail, as they do in an election.
const GRACE: Duration = REQUEST_TIMEOUT.saturating_mul(3);

/// The time in which a node has failed every read, and has claimed to be ready after each.
#[derive(Default)]
struct FalseClaim {
    start: Option<Duration>,
}

impl FalseClaim {
    /// Takes the result of one probe, and returns the claim's span once it has become too long.
    fn note(&mut self, probe: Span, is_false: bool) -> Option<Span> {
        if !is_false {
            self.start = None;
            return None;
        }
        let span = Span { start: *self.start.get_or_insert(probe.start), end: probe.end };
        if span.length() < GRACE {
            return None;
        }
        self.start = None;
        Some(span)
    }
}

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    // Database 1 lies in the first shard, so at its nodes no other shard can make the read fail.
    let read = [command!["SELECT", 1], command!["GET", "app:probe"]];
    in_parallel(run.plan.nodes_per_shard(), |node| {
        let mut client = Client::new(run, NAME, node);
        let mut balancer = Operator::new(run, node);
        let mut claim = FalseClaim::default();
        while run.goes_on_after(250) {
            let answer = client.pipeline(Kind::Read, &read).pop().expect("GET has an answer");
            // BUSY tells of a backlog that the leader shares, which makes no node unready.
            let has_failed = matches!(&answer.outcome, Outcome::Refused(text) if text.starts_with("CLUSTERDOWN"));
            let is_false = has_failed && balancer.ask::<()>(&command!["PING"]).is_ok();
            if let Some(span) = claim.note(answer.span, is_false) {
                let name = &run.cluster.nodes[node].name;
                run.report
                    .fail(Check::Ready, format!("{name} said PONG but served no read from {span}"));
            }
        }
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unbroken_series_of_false_claims_is_rejected() {
        let is_rejected = |probes: [bool; 4]| {
            let mut claim = FalseClaim::default();
            let mut probes = probes.into_iter().zip(0..);
            probes.any(|(is_false, n)| {
                claim.note(Span::seconds(7 * n, 7 * n + 6), is_false).is_some()
            })
        };
        assert!(is_rejected([false, true, true, true]));
        assert!(!is_rejected([true, true, false, true]));
    }
}
