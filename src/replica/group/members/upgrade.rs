//! Nodes of different versions, and raising the [cluster format](crate::util::format).
//!
//! Each node announces its version when it connects. That is remembered only while the connection
//! lasts, because the node may come back with an older one. It is not a part of the membership,
//! which is in the state hash: old and new nodes would disagree about it.
//!
//! - The leader proposes a format above the [floor](super::migrate) only when an operator asks for
//!   it, and only if every member, learners included, responds, stores entries, and reads it.
//! - Once that entry is in its log, the leader admits no node that can't read the format.
//! - Once a node has applied the entry, it accepts the commands of the new format.
//! - A member can still go back to an older version after the leader's check and before it has
//!   stored the entry. Nodes that have applied the entry exchange no messages with it, so it counts
//!   as down.
//! - While the entry isn't applied, a node doesn't try to lead such a member, but follows it. So if
//!   a majority has gone back, it elects an old leader, which replaces the entry.
//!
//! A node marks its `identity` file before it stores the entry that raises the format, or a
//! snapshot of the new format. The handshake and the request to upgrade don't wait for the number,
//! because they are needed before it is known or raised.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::fsm::Fsm;
use crate::raft::{Index, Message, NodeId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::messages::PeerMessage;
use crate::replica::group::requests::pending::{NotTaken, StageResult, TaskStep, Wait, refused};
use crate::request::warnings::{self, Warning};
use crate::request::{ErrorKind, Reply, Request, Upgrade};
use crate::util::format::{Format, Program};

/// How long an upgrade waits for a member's disk, before its proposal and again after it.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of a request to upgrade.
#[derive(Debug, Clone, Default)]
pub(in crate::replica::group) struct UpgradeProgress {
    /// The entry that all members are to store next, and until when the leader waits for that.
    awaited: Option<(Index, Time)>,
    /// The upgrade, once its entry is the awaited one.
    proposed: Option<Upgrade>,
}

/// The version of a node; `None` if it isn't connected to this one.
fn program_of(core: &Core, node: NodeId) -> Option<&Program> {
    if node == core.raft.id() { Some(&core.config.program) } else { core.programs.get(&node) }
}

/// Notes the version of a node that has connected, or `None` if it has disconnected.
pub fn note_program(core: &mut Core, node: NodeId, program: Option<Program>) {
    let format = core.latest_format();
    let was_too_old = cannot_read(core, node, format);
    match program {
        Some(program) => core.programs.insert(node, program),
        None => core.programs.remove(&node),
    };

    if was_too_old {
        // Messages to it were dropped.
        core.raft.link_lost(node);
    } else if let Some(warning) = explain_too_old(core, node, format) {
        log::warn!("{warning}");
    }
}

/// Whether a node is connected and runs a version that doesn't read this format.
pub fn cannot_read(core: &Core, node: NodeId, format: Format) -> bool {
    core.programs.get(&node).is_some_and(|program| program.reads < format)
}

/// Whether a message may be sent, given the version of its receiver. An old node would answer
/// heartbeats although it refuses the entries, so a leader that commits nothing would stay.
pub fn may_send(core: &Core, to: NodeId, message: &PeerMessage) -> bool {
    use Message::{Append, Heartbeat, PreVote, RequestVote};
    let claims_leadership = matches!(message, PeerMessage::Raft { envelope, .. }
        if matches!(envelope.message, PreVote(_) | RequestVote(_) | Heartbeat(_) | Append(_)));
    let needed = match message {
        PeerMessage::Report(_) => Format::FLOOR,
        _ if claims_leadership => core.latest_format(),
        _ => core.fsm.format(),
    };
    !cannot_read(core, to, needed)
}

/// Names a connected node if its version doesn't read a format.
pub fn explain_too_old(core: &Core, node: NodeId, format: Format) -> Option<String> {
    version_warning(core, node, format).map(String::from)
}

/// The warning about a member that is known not to read a format.
pub fn version_warning(core: &Core, node: NodeId, format: Format) -> Option<Warning> {
    let program = program_of(core, node).filter(|program| program.reads < format)?;
    Some(warnings::member_too_old(
        core.raft.name_of(node),
        &program.version,
        format,
        format.readers(),
    ))
}

/// Holds back or refuses a request that another node might not understand.
#[inline]
pub fn check_format(core: &Core, request: &Request) -> StageResult {
    // A change applies to the settings that the first leader has proposed.
    if matches!(request, Request::Configure(_)) && core.fsm.memory_settings().is_none() {
        return Err(Wait::Format.into());
    }

    let applied = core.fsm.format();
    if applied == Format::NEWEST || request.format() <= applied {
        return Ok(());
    }

    // A node that has just started or joined may not have applied the cluster's format yet.
    let needed = request.format();
    if needed <= core.latest_format() || !core.is_current() {
        return Err(Wait::Format.into());
    }
    Err(NotTaken::error(ErrorKind::Refused, explain_format(&core.fsm, needed)))
}

/// Tells a client that its command needs a higher format, and how to get that.
pub fn explain_format(fsm: &Fsm, needed: Format) -> String {
    format!(
        "this command needs {needed}, and the cluster has {}: run `cachecli upgrade` once all \
         nodes run {}",
        fsm.format(),
        needed.readers()
    )
}

/// Takes the next step towards the highest format that all members read.
/// With `check`, it only reports what an upgrade would do, and proposes nothing.
pub fn upgrade(
    core: &mut Core,
    now: Time,
    check: bool,
    progress: &mut UpgradeProgress,
) -> TaskStep {
    let from = core.fsm.format();
    // The members and the format have to be committed, and the members need time to respond to
    // a new leader.
    if core.raft.is_changing() || core.latest_format() > from || !core.raft.is_settled(now) {
        return TaskStep::Wait;
    }

    let members = || core.raft.membership().iter().map(|(node, _)| node);
    // This waits twice for all members to store the log. Before the proposal, that shows that their
    // disks work. Afterwards, it lets them write the new format into their identity files before
    // the operator is told.
    let (index, until) = *progress.awaited.get_or_insert((core.raft.commit(), now + STORE_TIMEOUT));
    if now < until && members().any(|node| core.raft.durable_at(node) < Some(index)) {
        return TaskStep::Wait;
    }

    let programs = members().filter_map(|node| program_of(core, node));
    let to = goal(from, programs.map(|program| program.reads).collect());
    let upgrade = progress.proposed.unwrap_or(Upgrade { from, to });
    // Either there is nothing to raise, or the entry that an earlier call has proposed is applied.
    if upgrade.to <= from {
        return TaskStep::Finished(Reply::Upgrade(upgrade));
    }

    let mut obstacles: Vec<_> =
        members().filter_map(|node| obstacle(core, now, node, to, index)).collect();
    if !obstacles.is_empty() {
        obstacles.sort();
        return refused(obstacles.join("; "));
    }
    if check {
        return TaskStep::Finished(Reply::Upgrade(upgrade));
    }

    if core.proposals.is_write_locked() {
        return TaskStep::Wait;
    }
    match core.raft.propose_format(to) {
        Ok(entry) => {
            progress.awaited = Some((entry.index, now + STORE_TIMEOUT));
            progress.proposed = Some(upgrade);
            TaskStep::Proposed
        }
        Err(error) => TaskStep::Blocked(format!("{error}: retry later")),
    }
}

/// The highest format that all members read. If that raises nothing, it is the highest that any
/// member reads, so that the refusal names the older members.
fn goal(from: Format, readable: BTreeSet<Format>) -> Format {
    match readable.first() {
        Some(&common) if common > from => common,
        _ => readable.into_iter().fold(from, Format::max),
    }
}

/// Says why a member keeps the cluster from being raised to a format, if it does. It must have
/// stored the log up to `index`.
fn obstacle(core: &Core, now: Time, node: NodeId, format: Format, index: Index) -> Option<String> {
    let name = core.raft.name_of(node);
    if program_of(core, node).is_none() || !core.raft.heard_lately(node, now) {
        return Some(format!(
            "{name} doesn't respond: start it, or remove it with `cachecli leave`"
        ));
    }
    if let Some(reason) = explain_too_old(core, node, format) {
        return Some(reason);
    }
    // The member needs space to mark its identity.
    if core.raft.is_full(node) {
        return Some(format!("{name} has a full disk: free space"));
    }
    if core.raft.durable_at(node) < Some(index) {
        return Some(format!("{name} lags behind: wait until it has caught up, or check its disk"));
    }
    None
}
