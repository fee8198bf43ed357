//! Raises the data of an earlier release to [`Format::FLOOR`], the lowest format in which a cluster
//! runs.
//!
//! No node can convert its data alone, because only an election settles which of the last entries
//! were committed. So nodes apply their old logs by the old rules, send today's messages whatever
//! they have applied, and follow two rules:
//!
//! 1. A leader whose log is below the floor appends the raise right behind its no-op. So each entry
//!    that this version writes follows the raise, and is applied in that format or cut off with it.
//!    The leader waits for no member: the handshake refuses a node that doesn't read the floor, and
//!    to Raft that is a partition.
//! 2. A node takes no write before it has applied the raise, and isn't ready until then. It
//!    replicates, votes, and serves reads and backups.
//!
//! A leader of the previous release still runs older formats, and raises none by itself. Its
//! followers of this version advise the operator to ask it for the raise, or to make one of them
//! the leader.
//!
//! Format 1 has no node key, without which members can't connect; see
//! [`KeyRing::add_provisional_key`](crate::replica::group::KeyRing::add_provisional_key).

use crate::raft::Time;
use crate::replica::group::core::Core;
use crate::replica::group::requests::pending::{NotTaken, StageResult, Wait, is_logged_write};
use crate::request::warnings::{self, Warning};
use crate::request::{ErrorKind, Request};
use crate::util::format::Format;

const FREE_SPACE: &str = "free disk space on the nodes, because a full disk can't store the raise";

const START_MAJORITY: &str = "start most voters with this version; if they have to keep running, \
    start this node with their version again, and upgrade one release at a time";

/// Appends the raise, unless the log of this leader has reached the floor.
pub fn raise_to_floor(core: &mut Core) {
    let format = core.latest_format();
    if format >= Format::FLOOR {
        return;
    }

    log::warn!(
        "{} raises the cluster from {format} to {}, so its nodes need {}; this can't be undone",
        core.config.name,
        Format::FLOOR,
        Format::FLOOR.readers()
    );
    core.raft.append_format(Format::FLOOR);
}

/// Whether this node has applied the log at least up to the floor. A node that has just joined
/// hasn't either, because every log begins in format 1.
#[inline]
pub fn is_done(core: &Core) -> bool {
    core.fsm.format() >= Format::FLOOR
}

/// Holds back or refuses a write until this node has applied the raise.
#[inline]
pub fn check_write(core: &Core, now: Time, request: &Request) -> StageResult {
    if is_done(core) || !is_logged_write(request) {
        return Ok(());
    }
    match obstacle(core, now) {
        Some((kind, advice)) => Err(NotTaken::error(kind, explain(core, &advice))),
        None => Err(Wait::Format.into()),
    }
}

/// Tells the operator how to get the raise, if this member waits for it.
pub fn warning(core: &Core, now: Time) -> Option<Warning> {
    if is_done(core) {
        return None;
    }
    if let Some((_, advice)) = obstacle(core, now) {
        return Some(explain(core, &advice));
    }

    // A node whose log has the raise only has to apply it.
    let lacks_raise = is_member(core) && core.latest_format() < Format::FLOOR;
    lacks_raise.then(|| explain(core, START_MAJORITY))
}

/// What keeps the raise from this node until an operator acts: the kind of error, and the advice.
fn obstacle(core: &Core, now: Time) -> Option<(ErrorKind, String)> {
    if let Some(advice) = advise_raise(core) {
        return Some((ErrorKind::Refused, advice));
    }

    // The mark in the identity file needs space.
    let is_majority_full = core.leads && !core.raft.majority_takes_deletes(now);
    let is_full = is_majority_full || !core.raft.journal_has_room();
    (is_member(core) && is_full).then(|| (ErrorKind::DiskFull, FREE_SPACE.to_owned()))
}

/// A node that isn't in its own log yet only lags, whatever format it has applied.
fn is_member(core: &Core) -> bool {
    core.raft.membership().contains(core.raft.id())
}

/// The commands that lead to the raise, if this node follows a leader that won't append it.
fn advise_raise(core: &Core) -> Option<String> {
    let leader = core.programs.get(&core.raft.leader()?)?;
    let is_older = leader.reads < core.config.program.reads;
    let lacks_raise = core.is_current() && core.latest_format() < Format::FLOOR;
    if !is_older || !lacks_raise {
        return None;
    }

    // Only a voter can lead.
    let is_voter = core.raft.membership().is_voter(core.raft.id());
    let name = if is_voter { &core.config.name } else { "NAME" };
    Some(format!(
        "run `cachecli upgrade` or, if a member is down, let a voter of this version lead with \
         `cachecli transfer {name}`"
    ))
}

fn explain(core: &Core, advice: &str) -> Warning {
    warnings::format_too_old(core.fsm.format(), Format::FLOOR, advice)
}
