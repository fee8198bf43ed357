//! Scripts and transactions move amounts between accounts. Neither is ever seen or kept in part, so
//! the balances always add up to zero.

use fastrand::Rng;

use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::report::Check;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "transfers";

const TRANSFER: &str = "
    redis.call('DECRBY', KEYS[1], ARGV[1])
    return redis.call('INCRBY', KEYS[2], ARGV[1])";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let accounts: Vec<String> = (0..8).map(|number| format!("app:{{bank}}:{number}")).collect();
    let audit = |balances: Vec<Option<i64>>| {
        if !is_balanced(&balances) {
            let now = run.timeline.now();
            run.report
                .fail(Check::Values, format!("{NAME}: the balances at {now:.1?} are {balances:?}"));
        }
    };
    run.at_each_node(|node| {
        let mut rng = run.plan.rng(NAME, node);
        let mut client = Client::new(run, NAME, node);
        while run.goes_on_after(rng.u64(..500)) {
            let from = &accounts[rng.usize(..accounts.len())];
            let to = &accounts[rng.usize(..accounts.len())];
            let amount = rng.i64(1..1000);
            if rng.bool() {
                client.write(command!["EVAL", TRANSFER, 2, from, to, amount]);
            } else {
                client.transaction([
                    command!["DECRBY", from, amount],
                    command!["INCRBY", to, amount],
                ]);
            }
            if let Some(balances) = client.read(command!["MGET", &accounts]).reply() {
                audit(balances);
            }
        }
    });
    audit(Client::new(run, NAME, 0).insist(Kind::Read, command!["MGET", &accounts])?);
    Ok(())
}

fn is_balanced(balances: &[Option<i64>]) -> bool {
    balances.iter().flatten().sum::<i64>() == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_transfer_is_rejected() {
        assert!(is_balanced(&[Some(-5), None, Some(5)]));
        assert!(!is_balanced(&[Some(-5), None, None]));
    }
}
