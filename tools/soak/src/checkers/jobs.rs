//! Checks a queue: no job is delivered twice, none that was refused, and none is lost.
//!
//! One producer pushes the jobs in the order of their numbers. A plain pop delivers at most once, so
//! each pop that a fault has left without an outcome excuses one lost job, if it can have taken it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::client::{Answer, Outcome};
use crate::timeline::Span;

#[derive(Debug, Default)]
pub struct Ledger {
    /// The answer to the push of each job, by the job's number.
    pub pushes: Vec<Answer>,
    pub deliveries: Vec<Delivery>,
    /// The jobs that the cluster still holds at the end.
    pub left: BTreeSet<usize>,
    /// For each pop that may have lost a job, the time in which it can have taken effect.
    pub excuses: Vec<Span>,
}

#[derive(Debug)]
pub struct Delivery {
    pub job: usize,
    pub at: Duration,
}

/// Returns a sentence for each broken promise.
pub fn check(ledger: &Ledger) -> Vec<String> {
    let mut problems = Vec::new();
    let mut delivered = BTreeMap::new();
    for &Delivery { job, at } in &ledger.deliveries {
        if delivered.insert(job, at).is_some() {
            problems.push(format!("job {job} was delivered twice"));
        }
    }
    for &job in delivered.keys().chain(&ledger.left) {
        match ledger.pushes.get(job).map(|push| &push.outcome) {
            None => problems.push(format!("job {job} was never pushed")),
            Some(Outcome::Refused(error)) => {
                problems.push(format!("job {job} exists, although its push got `{error}`"));
            }
            Some(_) => {}
        }
    }

    // Giving each job the excuse that ends first leaves the most for later jobs.
    let mut excuses = ledger.excuses.clone();
    excuses.sort_by_key(|excuse| excuse.end);
    for (job, push) in ledger.pushes.iter().enumerate() {
        if !push.is_done() || delivered.contains_key(&job) || ledger.left.contains(&job) {
            continue;
        }
        // The job has left the queue before any later one did.
        let gone_by = delivered.range(job..).map(|(_, &at)| at).min().unwrap_or(Duration::MAX);
        let fits = |excuse: &Span| excuse.start <= gone_by && push.span.start <= excuse.end;
        match excuses.iter().position(fits) {
            Some(place) => _ = excuses.remove(place),
            None => problems.push(format!("job {job}, pushed from {}, is lost", push.span)),
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a ledger of four acknowledged jobs. Job n is pushed at 10n s, and delivered 2 s
    /// later.
    fn ledger(delivered: &[usize]) -> Ledger {
        let push = |job: u64| Answer {
            outcome: Outcome::Done(redis::Value::Okay),
            span: Span::seconds(10 * job, 10 * job + 1),
        };
        let delivery =
            |&job: &usize| Delivery { job, at: Duration::from_secs(10 * job as u64 + 2) };
        Ledger {
            pushes: (0..4).map(push).collect(),
            deliveries: delivered.iter().map(delivery).collect(),
            ..Ledger::default()
        }
    }

    #[test]
    fn a_job_is_delivered_or_left_unless_its_push_had_no_outcome() {
        let mut ledger = ledger(&[0, 2]);
        assert_eq!(check(&ledger).len(), 2);
        ledger.pushes[1].outcome = Outcome::Unknown;
        ledger.left.insert(3);
        assert_eq!(check(&ledger), [""; 0]);
    }

    #[test]
    fn doubled_refused_and_invented_jobs_are_found() {
        let mut ledger = ledger(&[0, 1, 1, 2, 3, 4]);
        ledger.pushes[2].outcome = Outcome::Refused("BUSY".into());
        let expected = [
            "job 1 was delivered twice",
            "job 2 exists, although its push got `BUSY`",
            "job 4 was never pushed",
        ];
        assert_eq!(check(&ledger), expected);
    }

    #[test]
    fn a_pop_without_an_outcome_excuses_one_job_of_its_own_time() {
        let lost = |excuses: &[Span]| {
            check(&Ledger { excuses: excuses.to_vec(), ..ledger(&[0, 3]) }).len()
        };
        assert_eq!(lost(&[Span::seconds(0, 5), Span::seconds(40, 50)]), 2);
        assert_eq!(lost(&[Span::seconds(5, 25)]), 1);
        assert_eq!(lost(&[Span::seconds(5, 25), Span::seconds(5, 15)]), 0);
    }
}
