//! Transactions that exceed a limit if a set exists, which pending writes create and delete. Each also
//! increments a counter of the pipelines, so a refused one that has had an effect is noticed.

use raftcache::replica::group::Ticket;
use raftcache::request::{Answer, Batch, Command, Failure, Key, Reply, Value};

use super::collections::{call, input_for};
use super::pipelines::{By, increment};
use super::world::World;

/// The errors of our limits have one of these phrases.
const LIMITS: [&str; 5] = ["too large", "too many", "too much", "exceed", "at most"];

fn names_limit(answer: &Answer) -> bool {
    match answer {
        Answer::Failed(failure) => matches!(failure, Failure::TooLong | Failure::TooMuch),
        Answer::Value(Value::Error(error)) => LIMITS.iter().any(|phrase| error.contains(phrase)),
        Answer::Nested(Some(answers)) => answers.iter().any(names_limit),
        _ => false,
    }
}

/// Checks that no reply has both the error of a limit and the answer of a command that has run.
pub fn check_is_whole(ticket: Ticket, reply: &Reply) {
    if let Reply::Answers(answers) = reply {
        let is_torn = answers.len() > 1 && answers.iter().any(names_limit);
        assert!(!is_torn, "{ticket:?} was applied in part: {answers:?}");
    }
}

impl World {
    pub fn send_transaction_near_limit(&mut self, machine: usize, connection: u64) {
        if self.machines[machine].process.is_none() {
            return;
        }

        let counter = self.plan.tag("a");
        let number = self.next_number();
        let members = format!("{counter}members");
        let change = match number % 2 {
            0 => call(&format!("SADD {members} one")),
            _ => Command::Delete(Key::new(members.clone())),
        };
        self.input(machine, input_for(Ticket { connection, number }, Batch::of(change)));

        let ticket = Ticket { connection, number: self.next_number() };
        let sample = call(&format!("SRANDMEMBER {members} -99999999"));
        self.pipelines.counters[0].insert(ticket, None);
        self.trace.log(self.now, || format!("{ticket:?} increments counter 0 near a limit"));
        let batch = Batch::all(vec![increment(&counter, By::Command), sample]);
        self.input(machine, input_for(ticket, batch));
    }
}
