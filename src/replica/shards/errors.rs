//! The errors that this layer gives, and the meaning of those that it gets from a shard.

use crate::request::released::{INTERRUPTED, OUTCOME_UNKNOWN, Reason};
use crate::request::shards::UNREACHABLE;
use crate::request::{ErrorKind, Reply};

/// A result, or the reply that says why there is none.
pub type ShardResult<T = Reply> = Result<T, Reply>;

/// The error for a request that had no effect, because no node of its shard serves.
pub fn unreachable() -> Reply {
    Reply::Error(ErrorKind::NoLeader, UNREACHABLE.to_owned())
}

/// The error for a request that had no effect, because its tunnel has broken.
pub fn interrupted() -> Reply {
    Reply::Error(ErrorKind::NoLeader, INTERRUPTED.to_owned())
}

/// The error for a request that had no effect, because a shard that it needs was rolled back.
pub fn withheld() -> Reply {
    let reason =
        "a shard was rolled back to an old copy, not applied: run `cachecli shards relink`";
    Reply::Error(ErrorKind::NotServing, reason.to_owned())
}

/// The error for a request that may have had an effect.
pub fn unknown() -> Reply {
    Reply::Error(ErrorKind::Unknown, OUTCOME_UNKNOWN.to_owned())
}

/// The error for a request that had no effect, and would have none if it were sent again.
pub fn refused(reason: impl Into<String>) -> Reply {
    Reply::Error(ErrorKind::Refused, reason.into())
}

/// Whether a shard has refused a request for its slot.
pub fn is_elsewhere(reply: &Reply) -> bool {
    reply.reason() == Some(Reason::Elsewhere)
}

/// Whether a reply is the error that [`interrupted`] returns.
pub fn is_interrupted(reply: &Reply) -> bool {
    reply.reason() == Some(Reason::Interrupted)
}

/// Whether a request had no effect, and another node of its shard may execute it.
pub fn is_unserved(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(ErrorKind::NoLeader | ErrorKind::NotServing, _))
}

/// Whether a request may still take effect. Another UNKNOWN says that only the reply is missing.
pub fn is_undecided(reply: &Reply) -> bool {
    reply.reason() == Some(Reason::OutcomeUnknown)
}

/// Whether a write may have had an effect.
pub fn may_have_run<T>(outcome: &ShardResult<T>) -> bool {
    matches!(outcome, Ok(_) | Err(Reply::Error(ErrorKind::Unknown, _)))
}

/// The error for a whole request, which must not deny a part that may have been written.
pub fn failure_of(error: Reply, has_written: bool) -> Reply {
    if has_written { unknown() } else { error }
}
