//! Registers: clients set, read, delete, and compare and set one key. The history is linearizable.

use fastrand::Rng;
use redis::Cmd;

use super::history::{self, Subject};
use crate::checkers::answers::Kind;
use crate::checkers::linearizable::Object;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "registers";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    history::perform::<Register>(run, NAME)
}

/// The value, or 0 if the key is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Register(i64);

#[derive(Clone, Copy, Debug)]
enum Call {
    Get,
    Set(i64),
    Take,
    Swap { old: i64, new: i64 },
}

impl Object for Register {
    type Call = Call;

    fn apply(&mut self, call: Call) -> i64 {
        match call {
            Call::Get => self.0,
            Call::Take => std::mem::take(&mut self.0),
            Call::Swap { old, .. } if old != self.0 => 0,
            Call::Set(new) | Call::Swap { new, .. } => {
                self.0 = new;
                1
            }
        }
    }
}

impl Subject for Register {
    const READ: Call = Call::Get;

    fn choose(rng: &mut Rng, last: Option<(Call, i64)>) -> Call {
        let new = rng.i64(1..1_000_000_000);
        match (rng.u8(..10), last) {
            (0..4, Some((Call::Get, old))) if old != 0 => Call::Swap { old, new },
            (0..6, _) => Call::Get,
            (6, _) => Call::Take,
            _ => Call::Set(new),
        }
    }

    fn command(key: &str, call: Call) -> (Kind, Cmd) {
        match call {
            Call::Get => (Kind::Read, command!["GET", key]),
            Call::Set(new) => (Kind::Write, command!["SET", key, new]),
            Call::Take => (Kind::Write, command!["GETDEL", key]),
            Call::Swap { old, new } => (Kind::Write, command!["SET", key, new, "IFEQ", old]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Call::*;
    use super::*;
    use crate::checkers::linearizable::accepts;

    #[test]
    fn a_stale_read_and_a_swap_of_an_old_value_are_rejected() {
        let after_two_sets =
            |last| accepts::<Register>(&[(Set(5), Some(1)), (Set(6), Some(1)), last]);
        assert!(after_two_sets((Get, Some(6))));
        assert!(!after_two_sets((Get, Some(5))));
        assert!(!after_two_sets((Swap { old: 5, new: 7 }, Some(1))));
    }

    #[test]
    fn a_write_without_an_outcome_takes_effect_late_or_never_but_is_not_undone() {
        let reads = |first, second| {
            accepts::<Register>(&[(Set(5), None), (Get, Some(first)), (Get, Some(second))])
        };
        assert!(reads(0, 0) && reads(0, 5) && reads(5, 5));
        assert!(!reads(5, 0));
    }
}
