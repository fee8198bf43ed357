//! Counters: every acknowledged increment counts exactly once, and a refused one never.

use fastrand::Rng;
use redis::Cmd;

use super::history::{self, Subject};
use crate::checkers::answers::Kind;
use crate::checkers::linearizable::Object;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "counters";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    history::perform::<Counter>(run, NAME)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Counter(i64);

#[derive(Clone, Copy, Debug)]
enum Call {
    Get,
    Add(i64),
}

impl Object for Counter {
    type Call = Call;

    fn apply(&mut self, call: Call) -> i64 {
        if let Call::Add(amount) = call {
            self.0 += amount;
        }
        self.0
    }
}

impl Subject for Counter {
    const READ: Call = Call::Get;

    fn choose(rng: &mut Rng, _: Option<(Call, i64)>) -> Call {
        // The amounts differ, so that an increment without an outcome can't stand in for a lost one.
        if rng.bool() { Call::Get } else { Call::Add(rng.i64(1..1_000_000)) }
    }

    fn command(key: &str, call: Call) -> (Kind, Cmd) {
        match call {
            Call::Get => (Kind::Read, command!["GET", key]),
            Call::Add(amount) => (Kind::Write, command!["INCRBY", key, amount]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Call::*;
    use super::*;
    use crate::checkers::linearizable::accepts;

    #[test]
    fn a_lost_or_doubled_increment_is_rejected() {
        let ends_with =
            |sum| accepts::<Counter>(&[(Add(1), Some(1)), (Add(10), None), (Get, Some(sum))]);
        assert!(ends_with(1) && ends_with(11));
        assert!(!ends_with(0) && !ends_with(10) && !ends_with(21));
    }
}
