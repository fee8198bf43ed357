//! A burst of long commands: far more work than fits into the request timeout arrives at once.
//!
//! The commands are short in the log, so only a bound on work holds them back. The steady workloads
//! show whether others suffer, and the next kill whether a start repeats all that work. The cost of
//! a command is measured first, so that a burst is equally long on every machine and in every build.

use std::time::Duration;

use fastrand::Rng;
use redis::Cmd;

use super::clean_up;
use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::plan::REQUEST_TIMEOUT;
use crate::run::{Run, in_parallel};
use crate::{Result, command, operator};

pub const NAME: &str = "bursts";

const SOURCES: [&str; 2] = ["app:{burst}:a", "app:{burst}:b"];
const RESULT: &str = "app:{burst}:result";
const MEMBERS: usize = 15_000;
/// The work of one burst.
const WORK: Duration = REQUEST_TIMEOUT.saturating_mul(4);
/// A union names its sources more often until it takes this long, so that few connections suffice.
const LONG: Duration = Duration::from_millis(100);
const MOST_REPEATS: usize = 16;
const FEWEST_COMMANDS: usize = 12;
const MOST_COMMANDS: usize = 400;

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    // A follower may be slowed down on purpose, which would spoil the measurement.
    let mut client = Client::new(run, NAME, operator::leader(run, 0).unwrap_or_default());
    for (place, source) in SOURCES.into_iter().enumerate() {
        for first in (0..MEMBERS).step_by(1000) {
            let member = |number| (rng.u32(..1000), place * MEMBERS + number);
            let members: Vec<_> = (first..first + 1000).map(member).collect();
            client.insist::<()>(Kind::Write, command!["ZADD", source, members])?;
        }
    }

    let mut repeats = 1;
    let mut cost = measure(&mut client, repeats);
    while repeats < MOST_REPEATS && cost.is_some_and(|cost| cost < LONG) {
        repeats *= 2;
        cost = measure(&mut client, repeats);
    }
    if let Some(cost) = cost {
        let count = (WORK.div_duration_f64(cost) as usize).clamp(FEWEST_COMMANDS, MOST_COMMANDS);
        run.tell(&format!("{count} unions of {cost:.0?} each"));
        let mut commands = vec![union(repeats); count];
        let sort = command!["SORT", SOURCES[0], "DESC", "STORE", RESULT];
        commands.extend(vec![sort; count / 4]);
        rng.shuffle(&mut commands);
        // A third of the commands come as the pipeline of one client, and the others one by one.
        let (pipeline, singles) = commands.split_at(commands.len() / 3);
        let batches: Vec<&[Cmd]> = singles.chunks(1).chain([pipeline]).collect();
        let answers = in_parallel(batches.len(), |number| {
            Client::new(run, NAME, number).pipeline(Kind::Write, batches[number])
        });
        let done = answers.iter().flatten().filter(|answer| answer.is_done()).count();
        run.report.count("long commands sent", commands.len());
        run.report.count("long commands done", done);
    } else {
        run.report.count("bursts left out, because their command failed", 1);
    }
    clean_up(run, &mut client, command!["DEL", &SOURCES, RESULT])
}

fn union(repeats: usize) -> Cmd {
    let sources = SOURCES.repeat(repeats);
    command!["ZUNIONSTORE", RESULT, sources.len(), sources]
}

/// Returns the shortest time of a few unions, unless all of them fail.
fn measure(client: &mut Client, repeats: usize) -> Option<Duration> {
    let answers = (0..3).map(|_| client.write(union(repeats)));
    answers.filter(|answer| answer.is_done()).map(|answer| answer.span.length()).min()
}
