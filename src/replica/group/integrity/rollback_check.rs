//! Notices a stale disk: one that was rolled back to an old copy, or is a clone.
//!
//! Raft relies on a node never forgetting what it has acknowledged. A node can't notice by itself
//! that it has, so the others remember it:
//!
//! 1. The leader notes the last entry that each member has acknowledged, and from which process
//!    instance. It sends these *acknowledged indexes* ([`AcknowledgedIndexes`]) with its heartbeats, and every
//!    node keeps them on its disk.
//! 2. A node that starts asks all members for the acknowledged indexes that they know. It doesn't
//!    vote until voters that are a majority together with it have answered. Otherwise it could help
//!    to elect a leader that lacks the lost entries.
//! 3. If another process instance has acknowledged an entry that the disk lacked when this instance
//!    started, the disk is *stale* ([`AcknowledgedIndexes::is_lost`]). The node records that, and takes no
//!    part in Raft until it is rebuilt.
//!
//! A *witness* is a node whose acknowledged indexes this process instance has received in step 2,
//! either directly or merged into the report of another node.
//!
//! | rule | reason |
//! |---|---|
//! | Acknowledged entries are compared, and not a count of starts. | A count would miss a copy that was taken while the node ran. |
//! | A disk isn't stale if its term was higher than that of the missing entry. | A later leader may have replaced the entry. |
//! | Only entries of the leader's own term are noted. | Only those count for a commit, and a follower that has stored one has stored that term too. |
//! | A node records that its disk is stale. | The acknowledged indexes may be gone at its next start. |
//! | A leader stops counting a node that reports less on its disk than it had acknowledged. | A machine that is restored with its memory continues as the same process instance. |
//!
//! The manual lists the copies that go unnoticed. Two of them follow from these steps: nodes store the
//! acknowledged indexes only at intervals, and the only voter of a cluster waits for no peer at its start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::acknowledged::{Acknowledged, AcknowledgedIndexes, Report, Run};
use super::clone_check::ProcessInstances;
use crate::raft::message::AppendResponse;
use crate::raft::quorum::reached_by_majority;
use crate::raft::{EntryId, Envelope, Fault, Index, Message, NodeId, Raft, Role, Term, Time};
use crate::replica::group::config::Config;
use crate::replica::group::core::Core;
use crate::replica::group::messages::PeerMessage;
use crate::request::warnings::{self, Warning};

/// The shortest time between two reports of a leader. Reads can cause far more heartbeats.
const LEADER_INTERVAL: Duration = Duration::from_millis(25);

/// The time after which a leader repeats a report that hasn't changed, in case it was lost.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two reports of a node that has no leader, or waits for the acknowledged
/// indexes.
const ASKING_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two reports of a node whose disk is stale.
const STALE_INTERVAL: Duration = Duration::from_secs(1);

/// For this long after a node's report, its receiver names it as a witness in its own reports.
/// After all nodes have moved, each may reach only one other, and needs this for a majority.
const WITNESS_LIFETIME: Duration = Duration::from_millis(300);

/// After this time without reports from enough voters, the status has a warning.
const WAIT_WARNING_AFTER: Duration = Duration::from_secs(3);

/// What is known about the log of a member.
#[derive(Debug, Clone, Copy)]
struct MemberLog {
    last: EntryId,
    /// Whether the member has left consensus, because its committed entries conflict with a leader's.
    has_diverged: bool,
}

/// The check of this node's disk, and what it knows about the disks of the others.
#[derive(Debug)]
pub struct RollbackCheck {
    /// The term and the last entry on the disk when this process started.
    at_start: (Term, EntryId),
    indexes: AcknowledgedIndexes,
    /// The nodes that have reported their acknowledged indexes to this process instance; `None`
    /// once they are enough.
    witnesses: Option<BTreeSet<NodeId>>,
    /// The time of the last report of each member whose disk isn't stale.
    last_report_at: BTreeMap<NodeId, Time>,
    /// The other nodes that have said that their disks are stale, and whether that was since they
    /// last connected.
    stale: BTreeMap<NodeId, bool>,
    /// The log of each other member, as of its last report.
    logs: BTreeMap<NodeId, MemberLog>,
    /// The advice that was last logged, while too few usable voters are left for a majority.
    logged_advice: Option<Warning>,
    /// The times of the first and of the last report to all members.
    reported_at: Option<(Time, Time)>,
    /// The last report to all members.
    reported: Report,
}

impl RollbackCheck {
    /// Starts with the acknowledged indexes that were on the disk.
    pub fn new(core: &mut Core) -> Self {
        // A node without a log knows no members to ask.
        let waits = core.raft.last() > EntryId::ZERO;
        let mut check = Self {
            at_start: (core.raft.term(), core.raft.last()),
            indexes: std::mem::take(&mut core.config.evidence),
            witnesses: waits.then(BTreeSet::new),
            last_report_at: BTreeMap::new(),
            stale: BTreeMap::new(),
            logs: BTreeMap::new(),
            logged_advice: None,
            reported_at: None,
            reported: Report::default(),
        };

        // The journal may have been rolled back, but not the file with the acknowledged indexes.
        let own = check.indexes.acknowledged.get(&core.raft.id());
        check.indexes.is_lost |= own.is_some_and(|own| check.proves_loss(&core.config, own));

        let voters = Vec::from_iter(core.raft.membership().voters());
        check.add_witnesses(&[core.raft.id()], &voters);
        check
    }

    pub fn acknowledged_indexes(&self) -> &AcknowledgedIndexes {
        &self.indexes
    }

    /// Whether Raft may get the messages of a node. Until the check is passed, that node has to
    /// report its acknowledged indexes first. Otherwise this process could acknowledge new entries.
    /// That would overwrite the index which proves that its disk is stale.
    pub fn accepts_from(&self, node: NodeId) -> bool {
        !self.indexes.is_lost && self.witnesses.as_ref().is_none_or(|nodes| nodes.contains(&node))
    }

    fn proves_loss(&self, config: &Config, own: &Acknowledged) -> bool {
        let (term, last) = self.at_start;
        own.run != config.run && own.is_missing_from(term, last)
    }

    fn add_witnesses(&mut self, nodes: &[NodeId], voters: &[NodeId]) {
        let Some(witnesses) = &mut self.witnesses else { return };
        witnesses.extend(nodes);

        let have_reported = voters.iter().map(|voter| witnesses.contains(voter));
        let are_enough = reached_by_majority(have_reported) == Some(true);
        if are_enough {
            self.witnesses = None;
        }
    }

    /// Notes the acknowledgement in a message to this leader, if it has one.
    pub fn on_raft_message(
        &mut self,
        core: &Core,
        instances: &ProcessInstances,
        envelope: &Envelope,
    ) {
        let matched = match envelope.message {
            Message::AppendResponse(AppendResponse::Accepted { matched, .. }) => matched,
            Message::HeartbeatResponse(response) => response.matched,
            _ => return,
        };
        if let Some(run) = instances.of(envelope.from)
            && envelope.term == core.raft.term()
        {
            self.note_as_leader(core, envelope.from, run, matched);
        }
    }

    fn note_as_leader(&mut self, core: &Core, node: NodeId, run: Run, index: Index) {
        if let Role::Leader(leader) = core.raft.role()
            && (leader.noop()..=core.raft.last().index).contains(&index)
        {
            let entry = EntryId { term: core.raft.term(), index };
            self.indexes.note(node, Acknowledged { entry, run }, core.raft.membership());
        }
    }

    /// Takes another node's report: checks this disk against it, and counts the sender as a witness
    /// unless the sender's own disk is stale. Replies with this node's report if that is needed.
    pub fn on_report(
        &mut self,
        core: &mut Core,
        instances: &ProcessInstances,
        now: Time,
        from: NodeId,
        report: Report,
    ) {
        self.merge_acknowledged(&core.config, &core.raft, &report.evidence);

        let members = core.raft.membership();
        // A node reports that its log has diverged by naming itself as silent; see `send_report`.
        let has_diverged = !report.leads && report.silent.contains(&from);
        self.logs.insert(from, MemberLog { last: report.last, has_diverged });
        self.logs.retain(|&node, _| members.contains(node));

        // A report that was made before this process connected may be older than the loss.
        let knows_this_instance = report.runs.contains(&(core.raft.id(), core.config.run));
        if !report.evidence.is_lost {
            self.last_report_at.insert(from, now);
            self.last_report_at.retain(|&node, _| members.contains(node));
            if knows_this_instance && self.witnesses.is_some() {
                // This node's own configuration may be so old that most of its voters are gone.
                let is_newer = report.last > core.raft.last();
                let voters = if is_newer { report.voters } else { members.voters().collect() };
                self.add_witnesses(&[&report.witnesses[..], &[from]].concat(), &voters);
            }
        } else if members.contains(from) {
            self.note_stale_member(&mut core.raft, from);
        }
        self.log_lost_majority(&core.config, &core.raft);

        // A node that still waits for reports replies without being asked, because the leader may
        // not be in its configuration.
        if report.wants_reply || (self.witnesses.is_some() && !knows_this_instance) {
            let reply = self.report(core, instances, now, Some(from));
            send_report(core, now, from, reply);
        }
    }

    /// Merges the acknowledged indexes that another node knows, and checks this disk against them.
    fn merge_acknowledged(&mut self, config: &Config, raft: &Raft, reported: &AcknowledgedIndexes) {
        let id = raft.id();
        let members = raft.membership();
        for (&node, acknowledged) in &reported.acknowledged {
            if node == id && !self.indexes.is_lost && self.proves_loss(config, acknowledged) {
                self.indexes.is_lost = true;
                // The other members are told at once.
                self.reported_at = None;
            }
            self.indexes.note(node, *acknowledged, members);
        }
    }

    /// Stops counting a member that has reported its own disk as stale.
    fn note_stale_member(&mut self, raft: &mut Raft, member: NodeId) {
        self.stale.retain(|&node, _| raft.membership().contains(node));
        let is_new = self.stale.insert(member, true).is_none();
        if is_new {
            let can_rebuild = self.explain_no_majority(raft).is_none();
            log::error!("{}", explain_loss(raft, member, can_rebuild));
        }
        raft.set_rolled_back(member, true);
    }

    /// Notes that a node has reconnected, perhaps as another process instance with an intact disk.
    /// If the disk is still stale, that will be noticed again.
    pub fn on_connected(&mut self, core: &mut Core, node: NodeId) {
        if let Some(is_current) = self.stale.get_mut(&node) {
            *is_current = false;
        }
        core.raft.set_rolled_back(node, false);
    }

    fn log_lost_majority(&mut self, config: &Config, raft: &Raft) {
        let advice = self.explain_no_majority(raft);
        if let Some(new) = &advice
            && advice != self.logged_advice
        {
            log::error!("{}: {new}", config.name);
        }
        self.logged_advice = advice;
    }

    /// Takes a node with a stale disk out of Raft, and keeps one from voting while it waits for the
    /// acknowledged indexes.
    pub fn restrain_raft(&mut self, core: &mut Core, instances: &ProcessInstances, now: Time) {
        if self.indexes.is_lost {
            core.raft.note_lost_entries(now);
        }
        core.raft.set_abstaining(now, self.witnesses.is_some() || instances.is_refused());
    }

    /// Sends the reports that are due. They go before the `messages` of Raft in this turn.
    pub fn send_reports(
        &mut self,
        core: &mut Core,
        instances: &ProcessInstances,
        now: Time,
        messages: &[Envelope],
    ) {
        if core.leads {
            self.note_as_leader(core, core.raft.id(), core.config.run, core.raft.durable_index());
        }

        let is_due = if core.leads {
            messages.iter().any(|envelope| matches!(envelope.message, Message::Heartbeat(_)))
                && self.reported_at.is_none_or(|(_, last)| now >= last + LEADER_INTERVAL)
        } else {
            self.wake_at(core).is_some_and(|at| now >= at)
        };
        if !is_due {
            return;
        }

        let report = self.report(core, instances, now, None);
        let is_recent = self.reported_at.is_some_and(|(_, last)| now < last + REPEAT_INTERVAL);
        if core.leads && is_recent && report == self.reported {
            return;
        }

        let first_at = self.reported_at.map_or(now, |(first, _)| first);
        self.reported_at = Some((first_at, now));
        self.reported = report;
        self.log_lost_majority(&core.config, &core.raft);
        for node in core.other_members() {
            send_report(core, now, node, self.reported.clone());
        }
    }

    /// The report for a node that has asked for it, or for all members.
    fn report(
        &self,
        core: &Core,
        instances: &ProcessInstances,
        now: Time,
        asked_by: Option<NodeId>,
    ) -> Report {
        let members = core.raft.membership();
        let non_member = asked_by.filter(|&node| !members.contains(node));
        let nodes = members.iter().map(|(node, _)| node).chain(non_member);

        let mut indexes = self.indexes.clone();
        indexes.acknowledged.retain(|&node, _| !core.raft.has_removed(node));
        for (&node, acknowledged) in &mut indexes.acknowledged {
            // A machine that was restored with its memory continues as the same process instance,
            // but has forgotten what that instance did since. A node accepts only the entries of
            // other instances as proof of a loss, so the report hides the instance.
            if core.raft.has_rolled_back(node) && instances.of(node) == Some(acknowledged.run) {
                acknowledged.run = Run::default();
            }
        }

        let witnesses = self.last_report_at.iter().filter(|&(_, &at)| now < at + WITNESS_LIFETIME);
        Report {
            witnesses: witnesses.map(|(&node, _)| node).collect(),
            last: core.raft.last(),
            term: core.raft.term(),
            leads: core.leads,
            wants_reply: asked_by.is_none() && !core.leads,
            evidence: indexes,
            voters: members.voters().collect(),
            runs: nodes.filter_map(|node| Some((node, instances.of(node)?))).collect(),
            // `send_report` fills this in.
            silent: Vec::new(),
        }
    }

    /// When a node that doesn't lead has to report next. Without a leader it does so even if it has
    /// passed the check: a member that it needs for an election may not know whom to ask.
    pub fn wake_at(&self, core: &Core) -> Option<Time> {
        let is_settled = core.raft.leader().is_some() && self.witnesses.is_none();
        let has_log = core.raft.last() > EntryId::ZERO;
        if !self.indexes.is_lost && (is_settled || !has_log) {
            return None;
        }

        let interval = if self.indexes.is_lost { STALE_INTERVAL } else { ASKING_INTERVAL };
        Some(self.reported_at.map_or(Time::ZERO, |(_, last)| last + interval))
    }

    fn is_stale(&self, raft: &Raft, node: NodeId) -> bool {
        let is_own = node == raft.id() && self.indexes.is_lost;
        is_own || self.stale.get(&node) == Some(&true) || raft.has_rolled_back(node)
    }

    fn log_of(&self, raft: &Raft, node: NodeId) -> MemberLog {
        if node == raft.id() {
            return MemberLog { last: raft.last(), has_diverged: has_diverged(raft) };
        }

        let acknowledged =
            self.indexes.acknowledged.get(&node).map_or(EntryId::ZERO, |known| known.entry);
        let Some(&reported) = self.logs.get(&node) else {
            return MemberLog { last: acknowledged, has_diverged: false };
        };
        if self.is_stale(raft, node) {
            return reported;
        }

        // A follower sends no reports while it has a leader, so its last one may be old.
        MemberLog { last: reported.last.max(acknowledged), ..reported }
    }

    /// Tells the operator what to do if too many voters have left consensus, for whatever reasons.
    fn explain_no_majority(&self, raft: &Raft) -> Option<Warning> {
        let voters = || raft.membership().voters();
        let is_usable =
            |voter| !self.is_stale(raft, voter) && !self.log_of(raft, voter).has_diverged;
        if reached_by_majority(voters().map(is_usable))? {
            return None;
        }

        // The newest log is the best one to recover from. Among equals, an intact disk is preferred.
        let rank = |&voter: &NodeId| (self.log_of(raft, voter).last, !self.is_stale(raft, voter));
        let best = voters().max_by_key(rank)?;
        let option = if self.is_stale(raft, best) { " with --force" } else { "" };
        Some(warnings::majority_disks_stale(option, raft.name_of(best)))
    }

    pub fn warnings(&self, core: &Core, now: Time) -> Vec<Warning> {
        let no_majority = self.explain_no_majority(&core.raft);
        let mut warnings = Vec::new();
        for (node, member) in core.raft.membership().iter() {
            if self.log_of(&core.raft, node).has_diverged {
                let advice = match no_majority {
                    Some(_) => {
                        "recover it to keep these writes instead of the other nodes' later ones"
                    }
                    None => "save a copy of its data directory before you rebuild it",
                };
                warnings.push(warnings::member_diverged(&member.name, advice));
            } else if node != core.raft.id() && self.is_stale(&core.raft, node) {
                warnings.push(explain_loss(&core.raft, node, no_majority.is_none()));
            }
        }

        let has_waited = self.reported_at.is_some_and(|(at, _)| now >= at + WAIT_WARNING_AFTER);
        if let Some(warning) = no_majority {
            warnings.push(warning);
        } else if self.witnesses.is_some() && has_waited && !self.indexes.is_lost {
            warnings.push(warnings::not_voting());
        }
        warnings
    }
}

/// Adds the silent members only here, because a change among them is no reason for a report.
fn send_report(core: &mut Core, now: Time, to: NodeId, report: Report) {
    let mut report = Report { silent: core.silent_members(now), ..report };
    if has_diverged(&core.raft) {
        report.silent.push(core.raft.id());
    }
    core.outputs.send(to, PeerMessage::Report(Box::new(report)));
}

fn has_diverged(raft: &Raft) -> bool {
    matches!(raft.fault(), Some(Fault::Diverged { .. }))
}

fn explain_loss(raft: &Raft, node: NodeId, can_rebuild: bool) -> Warning {
    let advice = if can_rebuild { ": restart it with --rebuild and --join" } else { "" };
    let name = raft.name_of(node);
    warnings::member_disk_stale(name, advice)
}
