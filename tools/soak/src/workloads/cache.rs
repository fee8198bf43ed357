//! A cache of pages with TTLs: a client reads a page, and stores it after a miss. A page may be gone
//! at any time, but it never has other bytes than were stored.
//!
//! If the plan wants a full cache, this workload also fills each shard, and again after every surge.

use fastrand::Rng;

use super::noise;
use crate::client::Client;
use crate::operator::Operator;
use crate::report::Check;
use crate::run::{Run, both, in_parallel};
use crate::{Result, command};

pub const NAME: &str = "cache";

const PAGES: u64 = 2000;
const FILLER_BYTES: u64 = 128 * 1024;

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let fillers = if run.plan.is_full { run.plan.shards } else { 0 };
    both(
        || in_parallel(fillers, |shard| fill(run, shard)),
        || run.at_each_node(|node| browse(run, node)),
    );
    Ok(())
}

/// Returns the content of a page, which follows from its number.
fn page(number: u64) -> Vec<u8> {
    let mut rng = Rng::with_seed(number);
    let length = rng.u64(100..4000);
    noise(&mut rng, length)
}

fn browse(run: &Run, node: usize) {
    let mut rng = run.plan.rng(NAME, node);
    let mut client = Client::new(run, NAME, node);
    while run.goes_on_after(rng.u64(..150)) {
        // Pages with low numbers are popular.
        let range = rng.u64(1..=PAGES);
        let number = rng.u64(..range);
        let key = format!("app:page:{number}");
        let answer = client.read(command!["GET", &key]);
        match answer.reply::<Option<Vec<u8>>>() {
            Some(None) => {
                _ = client.write(command!["SET", &key, page(number), "EX", rng.u32(1..120)])
            }
            Some(Some(bytes)) if bytes != page(number) => {
                run.report.fail(Check::Values, format!("{key} has wrong bytes ({})", answer.span));
            }
            Some(Some(_)) | None => {}
        }
    }
}

/// Stores large values while the shard has room for one, and now and then one more.
fn fill(run: &Run, shard: usize) {
    let node = run.cluster.members(shard).start;
    let mut rng = run.plan.rng("filler", shard);
    let mut client = Client::new(run, NAME, node);
    let mut operator = Operator::new(run, node);
    let mut has_room = true;
    while run.goes_on_after(if has_room { 20 } else { 1000 }) {
        let used = operator.info().map_or(u64::MAX, |info| info.number("used_memory"));
        has_room = used < run.plan.memory_limit() - 8 * FILLER_BYTES;
        for _ in 0..if has_room { 4 } else { 1 } {
            let key = format!("app:filler:{}", rng.u64(..));
            let filler = noise(&mut rng, FILLER_BYTES);
            has_room &= client.write(command!["SET", key, filler, "EX", 3600]).is_done();
        }
    }
}
