//! Runs a batch before it is in the log: its scripts, or a dry run.
//!
//! The batch runs at one stamp on the [speculative state](crate::fsm::speculative), which has the
//! keys as they will be once the whole log is applied. Meanwhile its request is the holder of the
//! *write lock*: no other command is proposed, so its entry is applied to exactly the state that the
//! batch saw.
//!
//! While a batch takes several turns, its request and all other writes wait in the router's queue. If
//! the request leaves the queue in another way, as at its deadline, the batch ends without effect.
//!
//! | file | job |
//! |---|---|
//! | `running` | the state: begins and ends the running batch, and limits its share of a turn |
//! | `scripts` | runs the scripts of a batch, and makes an entry of their effects |
//! | `dry_run` | measures a batch without scripts |
//! | `watches` | checks the absent watched keys of an EXEC against the unapplied entries |
//! | `at_follower` | runs a read-only script on a follower's applied state |
//! | `limits` | the checks that stop a script |
//! | `refusals` | warns of a script that exceeds a limit again and again |

mod at_follower;
pub(super) mod dry_run;
mod limits;
mod refusals;
pub(super) mod running;
pub(super) mod scripts;
mod watches;
