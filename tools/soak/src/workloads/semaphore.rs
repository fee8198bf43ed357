//! A semaphore whose tokens are the elements of a list. A client takes one with BLPOP, holds it for
//! a moment, and returns it with RPUSH. No token has two holders, and no client starves.
//!
//! A command with an unknown outcome may have lost a token, and returning it again could double it.
//! So all clients then move on to a new *generation*, which is another list with all tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use super::{at_each_client, client_count};
use crate::checkers::answers::Kind;
use crate::client::{Client, Outcome};
use crate::report::Check;
use crate::run::Run;
use crate::timeline::Period;
use crate::{Locked, Result, command};

pub const NAME: &str = "semaphore";

const TOKENS: [u32; 2] = [1, 2];
/// The timeout of BLPOP. It is longer than a fair wait, because a client that times out loses its
/// place.
const TIMEOUT_SECONDS: u64 = 3;
/// A client starves if it waits for this many times as many turns as there are clients. A server
/// that always serves the oldest waiter needs a factor of 1.
const STARVATION_FACTOR: usize = 4;
/// The second key marks the list as filled, so that every client can run this script.
const FILL: &str = "
    if redis.call('SETNX', KEYS[2], 1) == 1 then redis.call('RPUSH', KEYS[1], unpack(ARGV)) end";

/// What the clients know about one list. A token counts as held from the reply to BLPOP until just
/// before RPUSH, which lies within the time for which the server has given it away.
#[derive(Default)]
struct Generation {
    held: BTreeSet<u32>,
    /// The clients that want a token, by their numbers.
    waiting: BTreeMap<usize, Wait>,
}

struct Wait {
    start: Duration,
    /// The number of tokens that other clients have taken since the start.
    turns: usize,
}

struct Semaphore<'a> {
    run: &'a Run,
    /// The last generation is the current one, and the only one that can't have lost a token.
    generations: Mutex<Vec<Generation>>,
}

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let semaphore = Semaphore { run, generations: Mutex::new(vec![Generation::default()]) };
    let turns = at_each_client(run, |number| semaphore.take_turns(number));
    let turns = turns.into_iter().sum::<Result<usize>>()?;
    run.report.count("turns at the semaphore", turns);
    if turns == 0 {
        return Err("no token was taken".to_owned());
    }

    let mut client = Client::new(run, NAME, 0);
    let generation = semaphore.current();
    fill(&mut client, generation)?;
    let mut tokens: Vec<u32> =
        client.insist(Kind::Read, command!["LRANGE", key(generation), 0, -1])?;
    tokens.sort_unstable();
    if tokens != TOKENS {
        let text = format!("the semaphore ends with the tokens {tokens:?}, not {TOKENS:?}");
        run.report.fail(Check::Tokens, text);
    }
    Ok(())
}

fn key(generation: usize) -> String {
    format!("app:{{semaphore:{generation}}}")
}

fn fill(client: &mut Client, generation: usize) -> Result<()> {
    let list = key(generation);
    client.insist(Kind::Write, command!["EVAL", FILL, 2, &list, format!("{list}:filled"), &TOKENS])
}

impl Semaphore<'_> {
    fn current(&self) -> usize {
        self.generations.locked().len() - 1
    }

    /// Begins the next generation, unless another client has done so.
    fn abandon(&self, generation: usize) {
        let mut generations = self.generations.locked();
        if generation + 1 == generations.len() {
            generations.push(Generation::default());
        }
    }

    /// Takes and returns tokens until the run ends, and returns the number of turns.
    fn take_turns(&self, number: usize) -> Result<usize> {
        let run = self.run;
        let mut rng = run.plan.rng(NAME, number);
        let mut client = Client::new(run, NAME, number);
        let mut filled = None;
        let mut turns = 0;
        while run.goes_on_after(0) {
            let generation = self.current();
            if filled != Some(generation) {
                // This takes a client of its own, because `insist` can move it to another node.
                fill(&mut Client::new(run, NAME, number), generation)?;
                filled = Some(generation);
            }
            if let Some(token) = self.acquire(&mut client, number, generation) {
                turns += 1;
                thread::sleep(Duration::from_millis(rng.u64(10..50)));
                self.release(&mut client, token, generation);
            }
        }
        Ok(turns)
    }

    fn acquire(&self, client: &mut Client, number: usize, generation: usize) -> Option<u32> {
        let Run { timeline, report, .. } = self.run;
        // The server can't keep a place for a client that is still logging in. If this fails, the
        // request below tries again, and its answer is checked.
        let _ = client.open();
        // A wait goes on after a timeout.
        let wait = Wait { start: timeline.now(), turns: 0 };
        self.generations.locked()[generation].waiting.entry(number).or_insert(wait);

        let pop = command!["BLPOP", key(generation), TIMEOUT_SECONDS];
        let answer = client.request(Kind::Blocking, pop);
        match answer.outcome {
            Outcome::Done(_) => {}
            Outcome::Refused(_) => thread::sleep(Duration::from_millis(100)),
            Outcome::Unknown => self.abandon(generation),
        }
        let (_key, token) = answer.reply::<Option<(String, u32)>>().flatten()?;

        let mut generations = self.generations.locked();
        let is_current = generation + 1 == generations.len();
        let Generation { held, waiting } = &mut generations[generation];
        if !TOKENS.contains(&token) || !held.insert(token) {
            let text = format!("a client got token {token}, which wasn't free ({})", answer.span);
            report.fail(Check::Tokens, text);
        }
        waiting.remove(&number);
        if is_current {
            self.count_turn(waiting);
        }
        Some(token)
    }

    /// Notes that one more turn has passed the waiting clients by, and reports those that starve.
    fn count_turn(&self, waiting: &mut BTreeMap<usize, Wait>) {
        let Run { cluster, timeline, report, .. } = self.run;
        let limit = STARVATION_FACTOR * client_count(self.run);
        for (number, wait) in waiting {
            let span = timeline.since(wait.start);
            let new_wait = Wait { start: span.end, turns: 0 };
            // The clients of a node that is down, or that lags in a surge, may be passed over.
            if timeline.touches(Period::Faults, span) || timeline.touches(Period::Overload, span) {
                *wait = new_wait;
                continue;
            }
            wait.turns += 1;
            let figure = format!("turns, the longest wait for a token (less than {limit})");
            report.peak(&figure, wait.turns as f64);
            if wait.turns == limit {
                let node = &cluster.nodes[number % cluster.lasting_nodes].name;
                let text = format!("a client at {node} got no token while others took {limit}");
                report.suspect(Check::Tokens, span, text);
                *wait = new_wait;
            }
        }
    }

    fn release(&self, client: &mut Client, token: u32, generation: usize) {
        self.generations.locked()[generation].held.remove(&token);
        loop {
            match client.write(command!["RPUSH", key(generation), token]).outcome {
                Outcome::Done(_) => return,
                Outcome::Refused(_) if self.run.goes_on_after(100) => {}
                Outcome::Refused(_) | Outcome::Unknown => return self.abandon(generation),
            }
        }
    }
}
