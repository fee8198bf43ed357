//! Decides whether the scripts of a bundle may share their entry, once they have run.
//!
//! Only the leader learns that, so such a bundle is never forwarded. Its scripts run again, one by
//! one, in these cases:
//!
//! | case | reason |
//! |---|---|
//! | A script is stopped, or the entry isn't admitted at once. | That must not affect the other scripts. |
//! | The scripts take longer than a turn gives them. | Each has a time limit of its own. |
//! | The reply is large. | Backpressure has to see each reply. |
//! | A script writes to a stream, or copies a key. | A blocked XREAD is served only between entries. |
//! | A script gives an absolute expiry time. | The leader may refuse that time. |

use std::time::Duration;

use super::prepare::Admission;
use crate::fsm::Action;
use crate::replica::group::group::Group;
use crate::replica::group::requests::pending::{NotTaken, StageResult, Wait};
use crate::replica::group::speculation::scripts::MAX_NEEDLESS_REPLY_BYTES;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Category, Command, Reply};

/// After a bundle of scripts had to run again, none is made for this long. Some libraries, such as BullMQ,
/// write to a stream in every script.
const PAUSE_AFTER_SPLIT: Duration = Duration::from_secs(1);

impl Group {
    /// Passes on the result of running a bundle of scripts, unless they have to run one by one.
    pub(super) fn check_bundled_scripts(
        &mut self,
        now: Now,
        result: StageResult<Admission>,
    ) -> StageResult<Admission> {
        let stays_whole = match &result {
            Ok(Admission::Scripted(entry)) => {
                entry.omitted_reply.is_none() && may_share_entry(&entry.proposal.action)
            }
            Err(NotTaken::Wait(Wait::Script)) => !self.speculation.has_run_long(&self.core.config),
            // The scripts have changed nothing, and need no entry.
            Err(NotTaken::Wait(Wait::ReadIndex)) => true,
            Err(NotTaken::Answered(reply @ Reply::Answers(_))) => {
                reply.size_bytes() <= MAX_NEEDLESS_REPLY_BYTES
            }
            _ => false,
        };
        if stays_whole {
            return result;
        }

        self.speculation.bundles_paused_until = now.time + PAUSE_AFTER_SPLIT;
        Err(NotTaken::Split)
    }
}

/// Whether the writes in an entry of scripts may come from several requests.
fn may_share_entry(action: &Action) -> bool {
    let Action::Scripted { batch, .. } = action else { return false };
    let mut steps = batch.commands.iter().flat_map(Command::steps);
    !steps.any(|step| may_write_stream(step) || step.has_absolute_expiry())
}

fn may_write_stream(command: &Command) -> bool {
    match command {
        Command::Rename { .. } | Command::Copy { .. } => true,
        // RESTORE is in the second category.
        Command::Call(call) => {
            call.declaration().is_in(Category::Stream)
                || call.declaration().is_in(Category::Keyspace)
        }
        _ => false,
    }
}
