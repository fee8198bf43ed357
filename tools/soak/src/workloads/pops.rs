//! A queue with BRPOP, as in Sidekiq. A job may be lost only if a fault hides the outcome of its pop.

use fastrand::Rng;

use super::queue::{self, Queue};
use crate::checkers::answers::Kind;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "pops";

const WAITING: &str = "app:pops";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let queue = Queue {
        name: NAME,
        is_at_most_once: true,
        push: |job| command!["LPUSH", WAITING, job],
        take: |_| command!["BRPOP", WAITING, 1],
        finish: |_, answer| {
            let (_key, job) = answer.reply::<Option<(String, usize)>>().flatten()?;
            Some(job)
        },
        left: |client| client.insist(Kind::Read, command!["LRANGE", WAITING, 0, -1]),
    };
    queue::perform(run, &queue)
}
