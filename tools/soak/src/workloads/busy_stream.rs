//! Producers append to one stream without a pause, far more than the ceiling allows. A full cache has
//! to evict the stream although it is always in use, and any other cluster has to refuse the entries.
//! [`crate::watch`] notices if neither happens.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::{any_node, clean_up, noise};
use crate::checkers::answers::Kind;
use crate::client::Client;
use crate::run::{Run, in_parallel};
use crate::{Result, command};

pub const NAME: &str = "busy_stream";

const STREAM: &str = "app:events";
const PRODUCERS: usize = 12;
const ENTRY_BYTES: u64 = 16 * 1024;
const PIPELINE: u64 = 8;
const LONGEST: Duration = Duration::from_secs(20);

pub fn perform(run: &Run, rng: &mut Rng) -> Result<()> {
    let append = command!["XADD", STREAM, "*", "event", noise(rng, ENTRY_BYTES)];
    let mut pipeline = vec![append; PIPELINE as usize];
    // The TTL lets the policy evict the stream, also after an eviction has made it a new key.
    pipeline.push(command!["EXPIRE", STREAM, 3600]);

    let start = Instant::now();
    let sent = AtomicU64::new(0);
    in_parallel(PRODUCERS, |number| {
        let mut client = Client::new(run, NAME, number);
        while start.elapsed() < LONGEST
            && sent.fetch_add(PIPELINE * ENTRY_BYTES, Ordering::Relaxed) < run.plan.excess()
        {
            client.pipeline(Kind::Write, &pipeline);
        }
    });
    clean_up(run, &mut Client::new(run, NAME, any_node(run, rng)), command!["DEL", STREAM])
}
