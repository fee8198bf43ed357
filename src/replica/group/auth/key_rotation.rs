//! The leader's decisions about node keys: when it changes its ring, which nodes it visits, and
//! what has to wait for that. They leave as effects of a turn, which the server carries out in
//! `server/peers/auth/key_rotation.rs`.

use std::time::Duration;

use super::early_users::EarlyUsers;
use super::key_file_update::{KeyFileUpdate, RebuildRecord, RingChange};
use super::key_holders::{KeyReport, Recipient};
use super::key_ring::{KeyChange, KeyRing, Stamp};
use crate::fsm::Fsm;
use crate::raft::{NodeId, Time};
use crate::replica::group::core::Core;
use crate::replica::group::members::migrate;
use crate::replica::group::requests::pending::{NotTaken, StageResult, TaskStep, Wait, refused};
use crate::request::ErrorKind;
use crate::request::warnings::{self, Warning};

/// The time after which a failed visit, or a check of a certificate, is repeated.
const VISIT_INTERVAL: Duration = Duration::from_millis(500);

/// The least time between two decisions, unless this node's ring changes. Heartbeats cause the turns.
const DECISION_INTERVAL: Duration = Duration::from_millis(50);

/// The next thing that the server has to do about node keys.
#[derive(Debug)]
pub enum KeyWork {
    /// It makes this change in this term, if its ring still has this stamp.
    Change(KeyChange, u64, Stamp),
    /// It visits these nodes.
    Visit(Vec<(NodeId, Recipient)>),
}

pub fn on_report(core: &mut Core, now: Time, report: KeyReport) {
    match report {
        KeyReport::Stored(ring) => {
            let is_newcomer = !core.raft.membership().contains(core.raft.id());
            if ring.is_closed && is_newcomer && core.config.credentials.is_none() {
                core.early_users = Some(EarlyUsers::locked());
            }
            core.keys.ring = Some(ring);

            // The file may lack a part of this ring, and the leader's next step depends on it.
            core.keys.last_update = None;
            core.keys.decide_at = now;
        }
        KeyReport::Visited(node, visit) => core.keys.record_visit(node, now, visit),
    }
}

/// Forgets what the requests of the last turn have waited for. They ask again in each turn.
pub fn begin_turn(core: &mut Core) {
    let Core { keys, raft, leads, .. } = core;
    if !keys.newcomers.is_empty() || !keys.visits.is_empty() {
        let newcomers = std::mem::take(&mut keys.newcomers);
        let is_known = |node| raft.membership().contains(node) || newcomers.contains_key(&node);
        keys.visits.retain(|&node, _| *leads && is_known(node));
        keys.confirmed.retain(|node, _| keys.visits.contains_key(node));
    }
}

/// Adds the visits that are due to the effects, and an update of the key file if there is a new one.
pub fn end_turn(core: &mut Core, now: Time) {
    if core.keys.ring.is_none() || now < core.keys.decide_at {
        return;
    }
    core.keys.decide_at = now + DECISION_INTERVAL;

    let mut update = KeyFileUpdate { change: None, for_rebuild: rebuild_record(core) };
    match work(core, now) {
        Some(KeyWork::Change(change, term, stamp)) => {
            update.change = Some(RingChange { change, term, stamp });
        }
        Some(KeyWork::Visit(nodes)) => {
            for (node, recipient) in nodes {
                let is_only_visit = core.keys.visiting.insert(node);
                if is_only_visit {
                    core.outputs.effects.key_visits.push((node, recipient));
                }
            }
        }
        None => {}
    }

    if core.keys.last_update.as_ref() != Some(&update) {
        core.keys.last_update = Some(update.clone());
        core.outputs.effects.key_file = Some(Box::new(update));
    }
}

fn rebuild_record(core: &Core) -> Option<RebuildRecord> {
    if !core.is_current() {
        return None;
    }
    let others = core.raft.membership().iter().filter(|&(node, _)| node != core.raft.id());
    Some(RebuildRecord {
        addresses: others.map(|(_, member)| member.client_address.clone()).collect(),
        has_authentication: !core.users().admits_any_node(),
    })
}

/// The ring, if this node is in charge of handing it out.
fn leaders_ring(core: &Core) -> Option<&KeyRing> {
    // Until the raise is committed, a member may derive the provisional key again at its start.
    core.keys.ring.as_ref().filter(|_| core.leads && core.is_current() && migrate::is_done(core))
}

fn next_change(core: &Core, ring: &KeyRing) -> Option<KeyChange> {
    let members = core.other_members();
    let stamps: Vec<_> = members.into_iter().map(|node| core.keys.stamp_of(node)).collect();
    let change = ring.next_change(core.raft.term().0, core.fsm.users().key_epoch, &stamps);
    // A member whose removal isn't committed may come back, and have only the old key.
    let may_retire = || !core.raft.is_changing() && is_known_to_shards(&core.fsm, ring);
    change.filter(|&change| change != KeyChange::Retire || may_retire())
}

/// Whether all other shards accept the newest key.
fn is_known_to_shards(fsm: &Fsm, ring: &KeyRing) -> bool {
    let linked = fsm.shard_state().filter(|own| own.is_listed() && own.map.revision > 0);
    let Some(shard) = linked.and_then(|own| own.map.get(ring.cluster)) else { return true };
    shard.keys_are_spread && shard.keys.last() == ring.public_keys().last()
}

pub fn work(core: &Core, now: Time) -> Option<KeyWork> {
    let ring = leaders_ring(core)?;
    if let Some(change) = next_change(core, ring) {
        return Some(KeyWork::Change(change, core.raft.term().0, ring.stamp));
    }

    let checks_tls = core.config.has_certificate && !core.users().requires_tls;
    let is_due = |node| {
        core.keys.visits.get(&node).is_none_or(|(at, visit)| {
            let is_repeated = checks_tls || visit.stored.is_err();
            visit.offered != ring.stamp || (is_repeated && now >= *at + VISIT_INTERVAL)
        })
    };

    // An address that a connection has announced isn't used, because the old key is enough for that.
    let members = core.raft.membership().iter().map(|(node, member)| {
        let address = member.peer_address.clone();
        (node, Recipient { address, newcomer: None, is_invited: false })
    });
    let nodes = members.chain(core.keys.newcomers.clone());
    let due = nodes.filter(|&(node, _)| node != core.raft.id() && is_due(node));
    Some(KeyWork::Visit(due.collect()))
}

/// The stamp of the leader's ring, unless that is about to change.
fn settled_stamp(core: &Core) -> Option<Stamp> {
    leaders_ring(core).filter(|ring| next_change(core, ring).is_none()).map(|ring| ring.stamp)
}

/// Holds back a newcomer until it has the ring on its disk.
pub fn await_newcomer(core: &mut Core, node: NodeId, recipient: Recipient) -> Option<TaskStep> {
    core.keys.ring.as_ref()?;
    if let Some(failure) = core.keys.failure_of(node) {
        return Some(refused(format!("the node can't be given the node key: {failure}")));
    }

    core.keys.newcomers.insert(node, recipient);
    let has_ring = settled_stamp(core).is_some_and(|stamp| core.keys.stamp_of(node) == Some(stamp));
    (!has_ring).then_some(TaskStep::Wait)
}

/// Names some of the other members, each with the failure of its last visit.
fn list(core: &Core, is_listed: impl Fn(NodeId) -> bool) -> Option<String> {
    let describe = |node| match core.keys.failure_of(node) {
        Some(failure) => format!("{} ({failure})", core.raft.name_of(node)),
        None => core.raft.name_of(node),
    };
    let listed = core.other_members().into_iter().filter(|&node| is_listed(node));
    joined(listed.map(describe).collect())
}

fn joined(mut names: Vec<String>) -> Option<String> {
    names.sort();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Names the members that keep an old key valid.
pub fn warning(core: &Core) -> Option<Warning> {
    let ring = leaders_ring(core)?;
    let needs_new_key = !ring.is_changing() && ring.epoch != core.fsm.users().key_epoch;
    let lagging = list(core, |node| needs_new_key || core.keys.lags(node, ring));
    if lagging.is_none() && ring.is_changing() && !is_known_to_shards(&core.fsm, ring) {
        let condition = "all shards have the new one: see `cachecli shards`";
        return Some(warnings::old_node_key_valid(condition));
    }

    let names = match lagging {
        Some(names) => names,
        None if needs_new_key || ring.is_changing() => core.config.name.clone(),
        None => return None,
    };
    let condition = format!("these members have confirmed the new one, or are removed: {names}");
    Some(warnings::old_node_key_valid(condition))
}

/// Checks a change of the users, on the leader. No password would protect a cluster whose
/// provisional key is still valid.
pub fn check_key_is_secret(core: &Core) -> StageResult {
    if !core.keys.ring.as_ref().is_some_and(KeyRing::has_provisional_key) {
        return Ok(());
    }

    let Some(names) = list(core, |node| core.keys.failure_of(node).is_some()) else {
        return Err(Wait::Visits.into());
    };
    let reason = format!(
        "the users can't change while the node key is the provisional one of format 1, which is no \
         secret: start or remove these members first: {names}"
    );
    Err(NotTaken::error(ErrorKind::Refused, reason))
}

/// Checks a request to require TLS, on the leader. It would cut off a member without a
/// working certificate.
pub fn check_certificates(core: &Core) -> StageResult {
    if core.keys.ring.is_none() || core.users().requires_tls {
        return Ok(());
    }

    let mut problems = Vec::new();
    if !core.config.has_certificate {
        problems.push(format!("{} (it was started without --tls-ca)", core.config.name));
    }
    for node in core.other_members() {
        let Some((_, visit)) = core.keys.visits.get(&node) else {
            return Err(Wait::Visits.into());
        };
        if let Some(problem) = &visit.tls_problem {
            problems.push(format!("{} ({problem})", core.raft.name_of(node)));
        }
    }

    let Some(names) = joined(problems) else { return Ok(()) };
    let reason = format!(
        "these members have shown no working certificate: {names}; start them with --tls-cert, \
         --tls-key and --tls-ca"
    );
    Err(NotTaken::error(ErrorKind::Refused, reason))
}
