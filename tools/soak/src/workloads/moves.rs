//! A queue with BLMOVE, in which a job stays in a second list until it is done. No fault loses one.

use fastrand::Rng;

use super::queue::{self, Queue};
use crate::checkers::answers::Kind;
use crate::run::Run;
use crate::{Result, command};

pub const NAME: &str = "moves";

const WAITING: &str = "app:{moves}:waiting";
const ACTIVE: &str = "app:{moves}:active";

pub fn perform(run: &Run, _: &mut Rng) -> Result<()> {
    let queue = Queue {
        name: NAME,
        is_at_most_once: false,
        push: |job| command!["LPUSH", WAITING, job],
        take: |_| command!["BLMOVE", WAITING, ACTIVE, "RIGHT", "LEFT", 1],
        finish: |client, answer| {
            let job = answer.reply::<Option<usize>>().flatten()?;
            client.write(command!["LREM", ACTIVE, 1, job]);
            Some(job)
        },
        left: |client| {
            let mut jobs: Vec<usize> =
                client.insist(Kind::Read, command!["LRANGE", WAITING, 0, -1])?;
            jobs.extend(
                client.insist::<Vec<usize>>(Kind::Read, command!["LRANGE", ACTIVE, 0, -1])?,
            );
            Ok(jobs)
        },
    };
    queue::perform(run, &queue)
}
