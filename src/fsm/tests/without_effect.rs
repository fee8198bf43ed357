//! A write that is said to have no effect has none as an entry, and gets the same reply there.

use rand::{SeedableRng, rngs::SmallRng};

use super::calls::{any_command, node};
use super::random::Generator;
use super::*;

/// Applies a batch. Returns whether its reply was known without that.
fn check(node: &mut Node, stamp_ms: u64, batch: Batch) -> bool {
    node.tick(stamp_ms);
    // Otherwise the entry would remove further keys that have expired.
    while node.fsm.last_expired_count() + node.fsm.last_expired_members() > 0 {
        node.tick(stamp_ms);
    }
    let known = node.fsm.reply_without_effect(&batch, stamp_ms, &mut { usize::MAX });
    let before = node.fsm.store.totals();
    let context = format!("{batch:?}");
    let reply = node.apply(stamp_ms, Action::Run { batch, session: None });
    let Some(known) = known else { return false };
    assert_eq!((known, before), (reply, node.fsm.store.totals()), "{context}");
    true
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow without --profile sim")]
fn random_calls_without_effect_get_the_reply_of_their_entry() {
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut node = node();
    let mut known = 0;
    for stamp_ms in 1_700_000_000_000..1_700_000_010_000 {
        let Some(command) = any_command(rng).filter(Command::is_write) else { continue };
        known += usize::from(check(&mut node, stamp_ms, Batch::of(command)));
    }
    assert!(known > 100, "{known}");
}

#[test]
fn so_do_random_writes_of_strings() {
    let mut generator = Generator::new(1);
    let mut node = node();
    let mut known = 0;
    for _ in 0..5000 {
        let Proposal { stamp_ms, action: Action::Run { batch, .. } } = generator.proposal() else {
            continue;
        };
        known += usize::from(batch.is_write() && check(&mut node, stamp_ms, batch));
    }
    assert!(known > 100, "{known}");
}
