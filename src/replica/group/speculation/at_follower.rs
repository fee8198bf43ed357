//! Runs EVAL_RO, EVALSHA_RO and FCALL_RO on a follower, once their read index is applied.
//!
//! Such a script needs no speculative state, because it changes nothing. It runs on the applied
//! state and within one turn, so all its commands see the same data. Its result is dropped, and the
//! request goes to the leader, in these cases:
//!
//! | the script | because |
//! |---|---|
//! | needs more than the time that scripts get in a turn, or calls a long command | the next turn may apply entries |
//! | asks for TIME or INFO, or meets a key that has just expired | only the leader can advance log time |
//! | has a source that the cluster has to store or to renew | that takes an entry |
//! | exceeds a limit, or leaves its slot | the leader gives the error |

use std::rc::Rc;
use std::time::Duration;

use super::limits::{check_commands, check_sizes};
use super::running::{Speculation, slice_of};
use super::scripts::{place_of, setting_of};
use crate::lua::clock::ScriptClock;
use crate::lua::stack::{Need, Resume};
use crate::raft::Time;
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::group::time::log_clock::Now;
use crate::request::{Answer, Batch, Command, Reply};
use crate::types::Flags;
use crate::types::base::reply::ok;

/// A script that has to build the Lua state first gets this many times the usual time.
const COLD_FACTOR: u32 = 5;

/// Stopping a script costs its time and the Lua state. So for this long afterwards, all scripts go
/// to the leader.
const PAUSE_AFTER_STOP: Duration = Duration::from_secs(1);

impl Speculation {
    /// Whether a batch is a single read-only script, and this node would try it now.
    pub fn may_run_at_follower(&self, core: &Core, now: Time, batch: &Batch) -> bool {
        let [Command::Call(call)] = &batch.commands[..] else { return false };
        call.definition().has(Flags::READ_ONLY)
            && batch.guards.is_empty()
            && !core.leads
            && !core.proposals.is_write_locked()
            && now >= self.attempts.paused_until
    }

    /// Runs a read-only script as of a log time. Returns `None` if it has to go to the leader.
    pub fn run_at_follower(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
        at_ms: u64,
    ) -> Option<Reply> {
        if core.fsm.is_applying() || core.fsm.refuses(batch) || core.fsm.import_mode().is_some() {
            return None;
        }
        self.open_stack(&core.config, batch).ok()?;
        self.is_in_use = true;

        // A slice is the time that all scripts of a turn share. This script gets a whole one, so
        // that it isn't stopped for the time of earlier ones. What it uses is deducted afterwards.
        let slice = Rc::clone(&self.stack.as_ref()?.slice);
        let granted = slice_of(&core.config) * if self.attempts.is_warm { 1 } else { COLD_FACTOR };
        let left_in_turn = slice.left.replace(granted);
        // This reading is dropped, so that the script isn't charged for the time before it.
        slice.take_elapsed();
        let ending = self.run_script_commands(core, now, pending, batch, at_ms);
        let used = if slice.is_over() { granted } else { granted - slice.left.get() };
        slice.left.set(left_in_turn.saturating_sub(used));

        self.attempts.is_warm = !matches!(ending, Ending::Stopped);
        match ending {
            Ending::Answered(answers) => Some(Reply::Answers(answers)),
            Ending::NeedsLeader => None,
            Ending::Stopped => {
                self.attempts.paused_until = now.time + PAUSE_AFTER_STOP;
                None
            }
        }
    }

    /// Executes the commands of the script on the applied state, until the script ends.
    fn run_script_commands(
        &mut self,
        core: &mut Core,
        now: Now,
        pending: &PendingRequest,
        batch: &Batch,
        at_ms: u64,
    ) -> Ending {
        let stack = self.stack.as_mut().expect("the caller has opened the stack");
        let place = place_of(&core.fsm, batch);
        let clock = Rc::<ScriptClock>::default();
        let setting = setting_of(core, pending, at_ms, &clock);
        let mut input = Resume::Begin(batch.commands.clone(), Box::new(setting));

        // A script whose result is of no use still runs to its end, which keeps the Lua state.
        let mut needs_leader = false;
        loop {
            let (commands, auth) = match stack.resume(input) {
                Need::Reply(commands, auth) if !stack.slice.is_over() => (commands, auth),
                // The script has used up its time, and can't continue in a later turn.
                Need::Reply(..) | Need::Turn => break,
                // The stack asks for the next batch when this one has finished.
                Need::Batch(Err(_)) => return Ending::Stopped,
                Need::Batch(Ok(_)) if needs_leader || clock.was_read.get() => {
                    return Ending::NeedsLeader;
                }
                Need::Batch(Ok(answers)) => return Ending::Answered(answers),
            };
            if check_commands(&core.fsm, &commands, place).is_err()
                || check_sizes(&core.fsm, &commands).is_err()
            {
                break;
            }

            let mut rows = core.config.short_rows();
            if commands.is_write() {
                // Only the calls that store a script's source come here. They aren't executed, and
                // get the reply OK. If one would change anything, the leader has to run the script.
                needs_leader |= !core.fsm.changes_nothing(&commands, at_ms, rows);
                input = Resume::With(Ok(Reply::Answers(vec![Answer::Value(ok())])));
                continue;
            }

            needs_leader |= core.fsm.may_see_expiry(&commands, at_ms);
            self.seed_counter += 1;
            core.begin_query(&commands);
            let reply = core.fsm.try_query(&commands, at_ms, self.seed_counter, &mut rows).ok();
            core.count_query(now.time, &commands, &auth, reply.as_ref());
            let Some(reply) = reply else { break };
            input = Resume::With(Ok(reply));
        }

        stack.stop();
        Ending::Stopped
    }
}

/// The way in which a script has ended.
enum Ending {
    Answered(Vec<Answer>),
    /// It has run to its end, but its result doesn't count.
    NeedsLeader,
    Stopped,
}
