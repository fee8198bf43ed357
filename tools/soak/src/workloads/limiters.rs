//! Three kinds of rate limiter. All clients send their requests at the same moments, and more of
//! them than the limit allows. [`crate::checkers::rates`] checks those that have passed.
//!
//! A request with an unknown outcome counts as denied, as it would in an application.

use std::time::{Duration, SystemTime};

use fastrand::Rng;

use super::at_each_client;
use crate::checkers::answers::Kind;
use crate::checkers::rates::{self, LIMIT, REFILL, WINDOW};
use crate::client::{Answer, Client};
use crate::report::Check;
use crate::run::{Run, in_parallel};
use crate::timeline::Period;
use crate::{Result, command};

pub const NAME: &str = "limiters";

/// The time from one burst to the next, in milliseconds. It doesn't divide the window.
const BURST_INTERVAL: u64 = 700;
/// The number of fixed windows after which a counter is deleted. No request is in flight so long.
const KEPT_WINDOWS: u64 = 600;
/// The distance that TIME may have from the clock of the clients, which share the nodes' machine.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// This script names each request by TIME, so requests that get the same TIME count only once.
/// Both scripts return 0, or the time in microseconds if the request passes.
const SLIDING_LOG: &str = "
    local limit, window = tonumber(ARGV[1]), tonumber(ARGV[2])
    local time = redis.call('TIME')
    local now = time[1] * 1000000 + time[2]
    redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - window)
    if redis.call('ZCARD', KEYS[1]) >= limit then return 0 end
    redis.call('ZADD', KEYS[1], now, time[1] .. '.' .. time[2])
    return now";
/// The bucket holds microseconds of refilling, so that the script needs no fractions.
const TOKEN_BUCKET: &str = "
    local limit, refill = tonumber(ARGV[1]), tonumber(ARGV[2])
    local time = redis.call('TIME')
    local now = time[1] * 1000000 + time[2]
    local bucket = redis.call('HMGET', KEYS[1], 'level', 'time')
    local level = math.min(limit * refill, (bucket[1] or 0) + (now - (bucket[2] or 0)))
    if level < refill then return 0 end
    redis.call('HSET', KEYS[1], 'level', level - refill, 'time', now)
    return now";

#[derive(Clone, Copy, Debug)]
enum Limiter {
    /// INCR counts the requests in a key for each window of the clients' clock.
    FixedWindow,
    SlidingLog,
    TokenBucket,
}

#[derive(Clone, Copy)]
enum Decision {
    /// The request has passed at this time of the limiter's clock.
    Passed(Duration),
    Denied,
}

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let limiters = [Limiter::FixedWindow, Limiter::SlidingLog, Limiter::TokenBucket];
    in_parallel(limiters.len(), |place| limiters[place].perform(run)).into_iter().collect()
}

impl Limiter {
    fn perform(self, run: &Run) -> Result<()> {
        let decisions = at_each_client(run, |number| self.send_bursts(run, number)).concat();
        let mut passes = Vec::new();
        for decision in &decisions {
            if let Decision::Passed(time) = decision {
                passes.push(*time);
            }
        }
        passes.sort_unstable();
        run.report.count(&format!("requests passed: {self:?}"), passes.len());
        run.report.count(&format!("requests denied: {self:?}"), decisions.len() - passes.len());

        let excess = match self {
            Self::FixedWindow => rates::excess_in_fixed_window(&passes),
            Self::SlidingLog => rates::excess_in_sliding_window(&passes),
            Self::TokenBucket => rates::excess_over_bucket(&passes),
        };
        if let Some(excess @ [first, .., last]) = excess {
            let count = excess.len();
            let length = *last - *first;
            let text =
                format!("{self:?}: {count} requests passed a limit of {LIMIT} in {length:?}");
            let history = format!("too dense: {excess:#?}\n\nall: {passes:#?}");
            run.fail_with_history(Check::Limits, &text, &format!("{NAME}-{self:?}.txt"), &history);
        }
        if passes.is_empty() {
            return Err(format!("no request has passed {self:?}"));
        }
        Ok(())
    }

    fn send_bursts(self, run: &Run, number: usize) -> Vec<Decision> {
        let mut rng = run.plan.rng(&format!("{self:?}"), number);
        let mut client = Client::new(run, NAME, number);
        let mut decisions = Vec::new();
        let until_burst =
            || BURST_INTERVAL - run.timeline.now().as_millis() as u64 % BURST_INTERVAL;
        while run.goes_on_after(until_burst()) {
            let count = rng.usize(1..=3);
            decisions.extend(match self {
                Self::FixedWindow => ask_counter(run, &mut client, count),
                Self::SlidingLog => self.ask_script(run, &mut client, count, SLIDING_LOG, WINDOW),
                Self::TokenBucket => self.ask_script(run, &mut client, count, TOKEN_BUCKET, REFILL),
            });
        }
        decisions
    }

    /// Runs a script `count` times in one pipeline. `period` is its second argument.
    fn ask_script(
        self,
        run: &Run,
        client: &mut Client,
        count: usize,
        script: &str,
        period: Duration,
    ) -> Vec<Decision> {
        let key = format!("app:{NAME}:{self:?}");
        let request = command!["EVAL", script, 1, key, LIMIT, period.as_micros() as u64];
        let earliest = wall_clock() - CLOCK_TOLERANCE;
        let answers = client.pipeline(Kind::Write, &vec![request; count]);
        let latest = wall_clock() + CLOCK_TOLERANCE;

        let mut decisions = Vec::new();
        for answer in answers {
            let Some(time) = answer.reply().map(Duration::from_micros) else { continue };
            if time.is_zero() {
                decisions.push(Decision::Denied);
                continue;
            }
            decisions.push(Decision::Passed(time));
            // Without this, a clock that runs fast would let too many requests pass unnoticed.
            let is_overloaded = run.timeline.touches(Period::Overload, answer.span);
            if !is_overloaded && !(earliest..=latest).contains(&time) {
                let text = format!("{self:?}: TIME is {time:?}, not {earliest:?} to {latest:?}");
                run.report.suspect(Check::Limits, answer.span, text);
            }
        }
        decisions
    }
}

/// Increments the counter of the current window `count` times in one pipeline.
fn ask_counter(run: &Run, client: &mut Client, count: usize) -> Vec<Decision> {
    let key = |window: u64| format!("app:{NAME}:window:{window}");
    let now = run.timeline.now();
    let window = rates::window_of(now);
    let answers = client.pipeline(Kind::Write, &vec![command!["INCR", key(window)]; count]);
    // The counters have no TTL, because a full cache could then evict one that is in use.
    if let Some(old) = window.checked_sub(KEPT_WINDOWS) {
        client.write(command!["DEL", key(old)]);
    }
    let decide = |total| if total <= LIMIT { Decision::Passed(now) } else { Decision::Denied };
    answers.iter().filter_map(Answer::reply::<usize>).map(decide).collect()
}

/// Returns the time since 1970.
fn wall_clock() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is past 1970")
}
