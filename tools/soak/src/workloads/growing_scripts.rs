//! Scripts that remove a little and then add much, together far more than the ceiling allows. The
//! cluster may refuse any of them. [`crate::watch`] notices if it takes too many.

use fastrand::Rng;

use super::{any_node, clean_up};
use crate::client::Client;
use crate::plan::MIB;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "growing_scripts";

/// The first write needs no memory, so a full cluster lets the script begin.
const REPLACE: &str = "
    redis.call('HDEL', KEYS[1], 'draft')
    return redis.call('HSET', KEYS[1], 'text', string.rep(ARGV[1], ARGV[2]))";
/// The surge ends after this many refusals, which show that the cluster holds its limit.
const REFUSALS: usize = 20;

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    let mut client = Client::new(run, NAME, any_node(run, rng));
    let keys = (0..run.plan.excess() / MIB).map(|number| format!("app:{{documents}}:{number}"));
    let keys: Vec<String> = keys.collect();
    let line = "-".repeat(1024);
    let mut refusals = 0;
    for key in &keys {
        let answer = client.write(command!["EVAL", REPLACE, 1, key, &line, MIB / 1024]);
        refusals += usize::from(!answer.is_done());
        if refusals == REFUSALS {
            break;
        }
    }
    clean_up(run, &mut client, command!["DEL", keys])
}
