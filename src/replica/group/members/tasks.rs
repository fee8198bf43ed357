//! Requests that change the members, the leader or the format: join, replace, promote, leave,
//! transfer and upgrade. `AwaitDurable` waits on the leader in the same way.
//!
//! Each request is stored as a goal. In every turn the leader compares the goal with the
//! configuration in use, and takes the next step towards it once the step before is committed. So a
//! request that is sent twice, or that another leader takes over half-way, has the same result. The
//! client gets its reply when the goal is reached.
//!
//! A node becomes a member only after it was found at the address that the request names: a
//! probe asks for its identity first.

use super::disk_probe::DiskProbe;
use super::joining::{Joining, finish_when_committed, no_member};
use super::lookup::{is_called, member_called};
use super::own_machine;
use super::read_replicas::promote;
use super::rebuild::Rebuild;
use super::removal::{NO_SUCCESSOR, Removal};
use super::upgrade::{UpgradeProgress, upgrade};
use crate::acl::Calls;
use crate::raft::{NodeId, Raft, Time};
use crate::replica::group::capacity::settings::Memory;
use crate::replica::group::core::Core;
use crate::replica::group::effects::GroupOutput;
use crate::replica::group::messages::Peer;
use crate::replica::group::requests::await_durable::Wait;
use crate::replica::group::requests::pending::{
    OUTCOME_UNKNOWN, PendingRequest, TaskStep, refused,
};
use crate::request::{ErrorKind, Reply, Request};

/// The maximum number of pending requests of those kinds.
const MAX_ADMIN_REQUESTS: usize = 32;

const TIMED_OUT: &str = "timed out: check the members and the leader, then retry";

const CANNOT_LEAD: &str = "that member can't lead now: it has to be a voter that \
    is running, is reachable and has disk space";

const GIVEN_UP: &str =
    "the transfer was given up, because the other voter didn't take over: retry later";

/// The state that a request asks for.
#[derive(Debug, Clone)]
enum Goal {
    /// The node at an address is a member. If it is to replace another, that is recorded.
    Member { joining: Joining, found: Option<Peer>, probe: Option<u64> },
    /// The member with this identity, name or address is a voter.
    Voter { name: String, disks: DiskProbe },
    /// No member has this identity, name or address.
    Absent { name: String, nodes: Vec<NodeId>, removal: Removal },
    /// A node may set its data aside.
    Spared(Rebuild),
    /// Another voter leads: the one with this name or, without a name, the best candidate.
    Transferred { to: Option<String>, has_started: bool },
    /// The cluster has the highest format that all members read. With `check`, it is enough that it could have it.
    Upgraded { check: bool, progress: UpgradeProgress },
    /// Enough disks hold the log.
    Durable(Wait),
}

/// A request that is not finished.
#[derive(Debug, Clone)]
struct Task {
    pending: PendingRequest,
    goal: Goal,
    /// Why the next step couldn't be taken at the last attempt.
    obstacle: Option<String>,
    /// Whether a step was taken. Then an error must not say that the request had no effect.
    has_effect: bool,
}

impl Task {
    /// Whether this is a transfer that has started. Another node may lead soon, or already.
    fn is_transferring(&self) -> bool {
        matches!(self.goal, Goal::Transferred { has_started: true, .. })
    }
}

/// The requests that this leader works on.
#[derive(Debug, Default)]
pub struct Tasks(Vec<Task>);

impl Tasks {
    /// The deadline of each request.
    pub fn deadlines(&self) -> impl ExactSizeIterator<Item = Time> {
        self.0.iter().map(|task| match &task.goal {
            Goal::Durable(wait) => wait.until,
            _ => task.pending.deadline,
        })
    }

    /// Whether a request would exceed [`MAX_ADMIN_REQUESTS`].
    pub fn is_too_many(&self, request: &Request) -> bool {
        let others = self.0.iter().filter(|task| is_admin(&task.pending.request));
        is_admin(request) && others.count() >= MAX_ADMIN_REQUESTS
    }

    /// Starts to work on a request, on the leader.
    pub fn start(&mut self, raft: &Raft, now: Time, pending: PendingRequest) {
        // An administrator's request needs a permission, whereas a node that asks for itself is
        // exempt.
        let is_invited = pending.auth.calls != Calls::Exempt;
        let member = |name, address, replaces| {
            let removal = Removal::default();
            let joining = Joining { name, address, replaces, is_invited, removal };
            Goal::Member { joining, found: None, probe: None }
        };

        let goal = match pending.request.clone() {
            Request::Join { name, peer_address } => member(name, peer_address, None),
            Request::Replace { old, peer_address } => {
                member(String::new(), peer_address, Some(old))
            }
            Request::Promote { name } => Goal::Voter { name, disks: DiskProbe::default() },
            Request::Leave { name } => {
                Goal::Absent { name, nodes: Vec::new(), removal: Removal::default() }
            }
            Request::Rebuild { name, reason } => Goal::Spared(Rebuild::new(name, reason)),
            Request::Transfer { to } => Goal::Transferred { to, has_started: false },
            Request::Upgrade { check } => {
                Goal::Upgraded { check, progress: UpgradeProgress::default() }
            }
            // A node that forwarded the request gives up at the deadline. Half of the time is left
            // for the reply to get there.
            Request::AwaitDurable { others, own, within } => {
                let until = now + within.min(pending.deadline.since(now) / 2);
                Goal::Durable(Wait { others, own, upto: raft.last().index, until })
            }
            _ => unreachable!("all other requests are reads or writes"),
        };

        self.0.push(Task { pending, goal, obstacle: None, has_effect: false });
    }

    /// Forgets the `AwaitDurable` requests of a closed connection. Its other tasks continue.
    pub fn drop_waits(&mut self, connection: u64) {
        self.0.retain(|task| {
            task.pending.ticket.connection != connection || is_admin(&task.pending.request)
        });
    }

    /// Handles the result of a probe. Refuses the join request if no node was found.
    pub fn on_probed(&mut self, core: &mut Core, id: u64, result: Result<Peer, String>) {
        let waits =
            |task: &Task| matches!(task.goal, Goal::Member { probe, .. } if probe == Some(id));
        let Some(place) = self.0.iter().position(waits) else { return };
        match result {
            Ok(peer) => {
                if let Goal::Member { found, .. } = &mut self.0[place].goal {
                    *found = Some(peer);
                }
            }
            Err(reason) => {
                let task = self.0.remove(place);
                finish_task(core, &task, Reply::Error(ErrorKind::Refused, reason));
            }
        }
    }

    /// Tries to take the next step of each task, and replies to the finished ones. `stops` says
    /// that this node stops without a successor.
    pub fn take_next_steps(&mut self, core: &mut Core, now: Time, memory: &Memory, stops: bool) {
        if !core.leads {
            return;
        }

        for mut task in std::mem::take(&mut self.0) {
            match take_step(core, now, &mut task, memory, stops) {
                TaskStep::Finished(reply) => finish_task(core, &task, reply),
                step => {
                    task.has_effect |= matches!(step, TaskStep::Proposed);
                    task.obstacle =
                        if let TaskStep::Blocked(why) = step { Some(why) } else { None };
                    self.0.push(task);
                }
            }
        }
    }

    /// Ends the tasks, because this node doesn't lead any more. The next leader can restart those
    /// that had no effect. Transfers that have started stay, until that leader is known.
    pub fn release(&mut self, core: &mut Core) {
        let leader = core.raft.leader();
        for task in std::mem::take(&mut self.0) {
            if task.has_effect {
                core.refuse(task.pending.ticket, ErrorKind::Unknown, OUTCOME_UNKNOWN);
            } else if !task.is_transferring() {
                core.outputs.queue.push_back(GroupOutput::NotExecuted(task.pending.ticket));
            } else if let Some(leader) = leader {
                finish_transfer(core, &task, leader);
            } else {
                self.0.push(task);
            }
        }
    }

    /// Ends the tasks whose deadline has passed.
    pub fn expire(&mut self, core: &mut Core, now: Time) {
        let is_late =
            |task: &mut Task| task.pending.deadline <= now && is_admin(&task.pending.request);
        for mut task in self.0.extract_if(.., is_late) {
            task.has_effect |= task.is_transferring();
            let reason = task.obstacle.take().unwrap_or_else(|| TIMED_OUT.to_owned());
            finish_task(core, &task, Reply::Error(ErrorKind::Refused, reason));
        }
    }
}

/// Replies to a request. If it may have had an effect, an error becomes "outcome unknown".
fn finish_task(core: &mut Core, task: &Task, reply: Reply) {
    let ticket = task.pending.ticket;
    match reply {
        Reply::Error(..) if task.has_effect => {
            core.refuse(ticket, ErrorKind::Unknown, OUTCOME_UNKNOWN);
        }
        reply => core.reply(ticket, reply),
    }
}

/// Replies to a transfer that has started, now that `leader` leads.
fn finish_transfer(core: &mut Core, task: &Task, leader: NodeId) {
    let leader = core.raft.membership().get(leader).map(|member| member.name.as_str());
    let reply = match &task.goal {
        Goal::Transferred { to: Some(name), .. } if leader != Some(name) => {
            let leader = leader.map_or("another node".to_owned(), |name| format!("{name:?}"));
            let reason = format!("{leader} became the leader instead of {name:?}: retry later");
            Reply::Error(ErrorKind::Refused, reason)
        }
        _ => Reply::Done,
    };
    core.reply(task.pending.ticket, reply);
}

fn take_step(
    core: &mut Core,
    now: Time,
    task: &mut Task,
    memory: &Memory,
    stops: bool,
) -> TaskStep {
    match &mut task.goal {
        Goal::Member { joining, found: Some(peer), .. } => joining.try_add_member(core, now, peer),
        Goal::Member { joining, probe, .. } => {
            // The probe would already make an unused node leave its own cluster.
            if joining.is_invited
                && let Some(reason) = own_machine::refusal(core, &joining.address)
            {
                return refused(reason);
            }

            if probe.is_none() {
                let invites = joining.is_invited && joining.replaces.is_none();
                let invited_name = invites.then(|| joining.name.clone());
                *probe = Some(core.outputs.probe(joining.address.clone(), invited_name));
            }
            TaskStep::Wait
        }
        Goal::Upgraded { check, progress } => upgrade(core, now, *check, progress),
        Goal::Voter { name, disks } => promote(core, now, name, memory, disks),
        Goal::Spared(rebuild) => rebuild.try_approve(core, now),
        Goal::Durable(wait) => wait.check(&core.raft, now, stops),
        Goal::Absent { name, nodes, removal } => remove_members(core, now, name, nodes, removal),
        Goal::Transferred { to, has_started } => {
            transfer_leadership(&mut core.raft, now, to.as_deref(), has_started)
        }
    }
}

/// Removes the members in `nodes`, the last one first. It is filled at the first step, because
/// another node may get the name later.
fn remove_members(
    core: &mut Core,
    now: Time,
    name: &str,
    nodes: &mut Vec<NodeId>,
    removal: &mut Removal,
) -> TaskStep {
    let membership = core.raft.membership();
    if nodes.is_empty() {
        let node = match member_called(membership, name, None) {
            Ok(Some(node)) => node,
            Ok(None) => return no_member(name),
            Err(reason) => return refused(reason),
        };
        nodes.push(node);
        if let Some(new) = membership.replacement_of(node)
            && membership.get(new).is_some_and(|member| is_called(new, member, name))
        {
            nodes.push(new);
        }
    }

    match nodes.iter().rfind(|&&node| membership.contains(node)) {
        Some(&node) => removal.try_remove(core, now, node),
        None => finish_when_committed(&core.raft),
    }
}

fn transfer_leadership(
    raft: &mut Raft,
    now: Time,
    to: Option<&str>,
    has_started: &mut bool,
) -> TaskStep {
    if *has_started {
        return if raft.is_transferring() { TaskStep::Wait } else { refused(GIVEN_UP) };
    }

    let successor = match to {
        None => raft.successor(now),
        Some(name) => match raft.membership().by_name(name) {
            Some((node, _)) if node == raft.id() => return TaskStep::Finished(Reply::Done),
            Some((node, _)) => Some(node),
            None => return no_member(name),
        },
    };
    let Some(node) = successor else { return refused(NO_SUCCESSOR) };

    *has_started = raft.transfer_leadership(now, node);
    if *has_started { TaskStep::Wait } else { refused(CANNOT_LEAD) }
}

/// Whether a request changes the cluster's members, its leader or its format.
fn is_admin(request: &Request) -> bool {
    use Request::{Join, Leave, Promote, Rebuild, Replace, Transfer, Upgrade};
    matches!(
        request,
        Join { .. }
            | Replace { .. }
            | Promote { .. }
            | Rebuild { .. }
            | Leave { .. }
            | Transfer { .. }
            | Upgrade { .. }
    )
}
