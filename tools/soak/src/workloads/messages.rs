//! One publisher numbers its messages, and a subscriber at each node listens. While a subscriber is
//! connected, it gets every acknowledged message once and in order, and none that was refused.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use crate::checkers::answers::Kind;
use crate::client::{Answer, Client, Outcome};
use crate::report::Check;
use crate::run::{Run, both};
use crate::{Result, command};

pub const NAME: &str = "messages";

const CHANNEL: &str = "app:news";

/// What one connection has received.
#[derive(Debug)]
struct Subscription {
    confirmed_at: Duration,
    numbers: Vec<usize>,
}

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    // A subscriber notices the end of the run with its next message, so the publisher stops last.
    let has_listeners = AtomicBool::new(true);
    let (published, subscriptions) = both(
        || publish(run, rng, &has_listeners),
        || {
            let subscriptions = run.at_each_node(|node| listen(run, node));
            has_listeners.store(false, Ordering::Relaxed);
            subscriptions
        },
    );
    for (place, subscription) in subscriptions.iter().flatten().enumerate() {
        run.report.count("messages received", subscription.numbers.len());
        if let Some(problem) = problem(&published, subscription) {
            let history = format!("{subscription:?}\n\n{published:#?}");
            run.fail_with_history(
                Check::Messages,
                &problem,
                &format!("{NAME}-{place}.txt"),
                &history,
            );
        }
    }
    Ok(())
}

/// Returns the answer to each message, by the message's number.
fn publish(run: &Run, rng: &mut Rng, has_listeners: &AtomicBool) -> Vec<Answer> {
    let mut client = Client::new(run, NAME, 0);
    let mut published = Vec::new();
    while has_listeners.load(Ordering::Relaxed) {
        let answer = client.write(command!["PUBLISH", CHANNEL, published.len()]);
        if !answer.is_done() || rng.u8(..100) == 0 {
            client.move_on();
        }
        published.push(answer);
        thread::sleep(Duration::from_millis(rng.u64(..100)));
    }
    published
}

fn listen(run: &Run, node: usize) -> Vec<Subscription> {
    let mut subscriptions = Vec::new();
    while run.goes_on_after(100) {
        let mut client = Client::new(run, NAME, node);
        let answer = client.request(Kind::Other, command!["SUBSCRIBE", CHANNEL]);
        if !answer.is_done() {
            continue;
        }
        let mut numbers = Vec::new();
        while run.goes_on_after(0) {
            let Outcome::Done(value) = client.receive(Kind::Other, "a subscriber") else { break };
            let message = redis::Msg::from_value(&value);
            numbers
                .push(message.and_then(|message| message.get_payload().ok()).unwrap_or(usize::MAX));
        }
        subscriptions.push(Subscription { confirmed_at: answer.span.end, numbers });
    }
    subscriptions
}

/// Returns the first broken promise. A message with an unknown outcome may come late, or never.
fn problem(published: &[Answer], subscription: &Subscription) -> Option<String> {
    let mut seen = BTreeSet::new();
    for &number in &subscription.numbers {
        let Some(answer) = published.get(number) else {
            return Some(format!("message {number} was never published"));
        };
        if let Outcome::Refused(error) = &answer.outcome {
            return Some(format!("message {number} arrived, although it got `{error}`"));
        }
        if !seen.insert(number) {
            return Some(format!("message {number} arrived twice"));
        }
        if answer.is_done() && seen.last() != Some(&number) {
            return Some(format!("message {number} arrived after a later one"));
        }
    }
    let (&first, &last) = (seen.first()?, seen.last()?);
    let is_due = |number: usize| {
        let answer = &published[number];
        let follows_acknowledged = number > first && published[first].is_done();
        answer.is_done() && (follows_acknowledged || answer.span.start > subscription.confirmed_at)
    };
    let missing = (0..last).find(|&number| is_due(number) && !seen.contains(&number))?;
    Some(format!("message {missing}, published from {}, was skipped", published[missing].span))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::Span;

    /// Message 0 precedes the subscription, 3 has an unknown outcome, and 5 was refused.
    fn problem_of(numbers: &[usize]) -> String {
        let answer = |number: u64| Answer {
            outcome: match number {
                3 => Outcome::Unknown,
                5 => Outcome::Refused("BUSY".into()),
                _ => Outcome::Done(redis::Value::Int(1)),
            },
            span: Span::seconds(10 * number, 10 * number + 1),
        };
        let subscription =
            Subscription { confirmed_at: Duration::from_secs(5), numbers: numbers.to_vec() };
        problem(&(0..7).map(answer).collect::<Vec<_>>(), &subscription).unwrap_or_default()
    }

    #[test]
    fn only_unacknowledged_messages_may_be_missing_or_late() {
        for numbers in [&[][..], &[0, 1, 2], &[1, 2, 4, 6], &[1, 2, 4, 3, 6]] {
            assert_eq!(problem_of(numbers), "");
        }
        assert!(problem_of(&[2, 4]).starts_with("message 1, "));
        assert!(problem_of(&[1, 2, 6]).starts_with("message 4, "));
        assert_eq!(problem_of(&[2, 1]), "message 1 arrived after a later one");
        assert_eq!(problem_of(&[1, 1]), "message 1 arrived twice");
        assert_eq!(problem_of(&[1, 2, 4, 5]), "message 5 arrived, although it got `BUSY`");
        assert_eq!(problem_of(&[1, 9]), "message 9 was never published");
    }
}
