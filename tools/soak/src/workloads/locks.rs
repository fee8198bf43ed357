//! Locks with fencing tokens, written as scripts. Each holder gets a higher token than the one before,
//! and the guarded resource refuses a token below the highest that it has seen.
//!
//! A client sometimes takes a lock from its holder, as it would after the end of a lease. A TTL would
//! make the history depend on the time, and would let a full cache evict the lock.

use fastrand::Rng;
use redis::Cmd;

use super::history::{self, Subject};
use crate::checkers::answers::Kind;
use crate::checkers::linearizable::Object;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "locks";

const ACQUIRE: &str = "
    if ARGV[1] == '0' and redis.call('HEXISTS', KEYS[1], 'holder') == 1 then return 0 end
    local token = redis.call('HINCRBY', KEYS[1], 'issued', 1)
    redis.call('HSET', KEYS[1], 'holder', token)
    return token";
const USE: &str = "
    if tonumber(ARGV[1]) < tonumber(redis.call('HGET', KEYS[1], 'fence') or 0) then return 0 end
    redis.call('HSET', KEYS[1], 'fence', ARGV[1])
    return 1";
const RELEASE: &str = "
    if redis.call('HGET', KEYS[1], 'holder') ~= ARGV[1] then return 0 end
    return redis.call('HDEL', KEYS[1], 'holder')";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    history::perform::<Lock>(run, NAME)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lock {
    /// The newest token. Tokens count from 1.
    issued: i64,
    is_held: bool,
    /// The highest token with which the resource was used.
    fence: i64,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Acquire { by_force: bool },
    Use { token: i64 },
    Release { token: i64 },
    NewestToken,
}

impl Object for Lock {
    type Call = Call;

    fn apply(&mut self, call: Call) -> i64 {
        match call {
            Call::Acquire { by_force } if by_force || !self.is_held => {
                self.issued += 1;
                self.is_held = true;
                self.issued
            }
            Call::Use { token } if token >= self.fence => {
                self.fence = token;
                1
            }
            Call::Release { token } if self.is_held && token == self.issued => {
                self.is_held = false;
                1
            }
            Call::NewestToken => self.issued,
            Call::Acquire { .. } | Call::Use { .. } | Call::Release { .. } => 0,
        }
    }
}

impl Subject for Lock {
    const READ: Call = Call::NewestToken;

    fn choose(rng: &mut Rng, last: Option<(Call, i64)>) -> Call {
        match last {
            Some((Call::Acquire { .. }, token)) if token > 0 => Call::Use { token },
            Some((Call::Use { token }, _)) => Call::Release { token },
            _ if rng.u8(..4) == 0 => Call::NewestToken,
            _ => Call::Acquire { by_force: rng.u8(..5) == 0 },
        }
    }

    fn command(key: &str, call: Call) -> (Kind, Cmd) {
        let (script, argument) = match call {
            Call::NewestToken => return (Kind::Read, command!["HGET", key, "issued"]),
            Call::Acquire { by_force } => (ACQUIRE, i64::from(by_force)),
            Call::Use { token } => (USE, token),
            Call::Release { token } => (RELEASE, token),
        };
        (Kind::Write, command!["EVAL", script, 1, key, argument])
    }
}

#[cfg(test)]
mod tests {
    use super::Call::*;
    use super::*;
    use crate::checkers::linearizable::accepts;

    const WAIT: Call = Acquire { by_force: false };
    const TAKE: Call = Acquire { by_force: true };

    #[test]
    fn two_holders_and_a_repeated_token_are_rejected() {
        let release = (Release { token: 1 }, Some(1));
        assert!(accepts::<Lock>(&[(WAIT, Some(1)), (WAIT, Some(0)), release, (WAIT, Some(2))]));
        assert!(!accepts::<Lock>(&[(WAIT, Some(1)), (WAIT, Some(2))]));
        assert!(!accepts::<Lock>(&[(WAIT, Some(1)), release, (WAIT, Some(1))]));
    }

    #[test]
    fn a_former_holder_does_not_pass_the_fence() {
        let late_use = |reply| {
            let uses = [(Use { token: 2 }, Some(1)), (Use { token: 1 }, Some(reply))];
            accepts::<Lock>(&[[(WAIT, Some(1)), (TAKE, Some(2))], uses].concat())
        };
        assert!(late_use(0) && !late_use(1));
    }
}
