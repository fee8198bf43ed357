//! Notices a disk that is not the one that a node had: an old copy that was put back, or a clone.
//!
//! Raft relies on a node never forgetting what it has acknowledged. A node can't notice by itself
//! that it has, so the others remember it:
//!
//! 1. The leader notes the last entry that each member has acknowledged, and from which run. It
//!    sends this [`Evidence`] with its heartbeats, and every node keeps it on its disk.
//! 2. A node that starts asks all members for their evidence. It doesn't vote until voters that are
//!    a majority together with it have answered. Otherwise it could help to elect a leader that
//!    lacks the lost entries.
//! 3. If another run has acknowledged an entry that the disk lacked when this run began, the disk is
//!    *lost*. The node records that, and takes no part in Raft until it is rebuilt.
//!
//! All of this needs cluster format 2.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::clone_check::Runs;
use super::evidence::{Acknowledged, Evidence, Report, Run};
use crate::format::Format;
use crate::group::core::Core;
use crate::group::messages::PeerMessage;
use crate::mutants::{self, Mutant};
use crate::raft::message::AppendResponse;
use crate::raft::quorum::reached_by_majority;
use crate::raft::{EntryId, Envelope, Index, Message, NodeId, Role, Term, Time};

/// The shortest time between two reports of a leader. Reads can cause far more heartbeats.
const LEADER_INTERVAL: Duration = Duration::from_millis(25);

/// The time after which a leader repeats a report that hasn't changed, in case it was lost.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two reports of a node that has no leader, or waits for evidence.
const ASKING_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two reports of a node whose disk is lost.
const LOST_INTERVAL: Duration = Duration::from_secs(1);

/// For this long after a node's report, its receiver names it as a witness in its own reports.
/// After all nodes have moved, each may reach only one other, and needs this for a majority.
const WITNESS_LIFETIME: Duration = Duration::from_millis(300);

/// After this time without enough evidence, the status has a warning.
const WAIT_WARNING_AFTER: Duration = Duration::from_secs(3);

const NO_MAJORITY: &str = "so many disks have lost entries that no majority is left: stop all \
                           nodes, and run `cached recover` on the one with the latest entry";

/// The check of this node's disk, and what it knows about the disks of the others.
#[derive(Debug)]
pub struct DiskCheck {
    /// The term and the last entry on the disk when this run began.
    at_start: (Term, EntryId),
    evidence: Evidence,
    /// The nodes that have told this run what they know; `None` once they are enough.
    witnesses: Option<BTreeSet<NodeId>>,
    /// The time of the last report of each member whose disk isn't lost.
    heard_at: BTreeMap<NodeId, Time>,
    /// The other nodes that have said that their disks are lost, and whether that was since they
    /// last connected.
    lost: BTreeMap<NodeId, bool>,
    /// Whether the log has said that the intact disks are no majority.
    lacks_majority: bool,
    /// The times of the first and of the last report to all members.
    reported_at: Option<(Time, Time)>,
    /// The last report to all members.
    reported: Report,
}

impl DiskCheck {
    /// Starts with the evidence that was on the disk.
    pub fn new(core: &mut Core) -> Self {
        let waits = core.latest_format() >= Format::V2;
        let waits = if mutants::on(Mutant::VoteBeforeEvidence) { false } else { waits };
        let mut check = Self {
            at_start: (core.raft.term(), core.raft.last()),
            evidence: std::mem::take(&mut core.config.evidence),
            witnesses: waits.then(BTreeSet::new),
            heard_at: BTreeMap::new(),
            lost: BTreeMap::new(),
            lacks_majority: false,
            reported_at: None,
            reported: Report::default(),
        };
        // The journal may have been put back without the file that holds the evidence.
        let own = check.evidence.acknowledged.get(&core.raft.id());
        check.evidence.is_lost |= own.is_some_and(|own| check.proves_loss(core, own));
        check.add_witness(core, core.raft.id());
        check
    }

    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    /// Whether Raft may get the messages of a node. Until the check is passed, that node's evidence
    /// has to come first. Otherwise this run could acknowledge new entries, which would replace the
    /// evidence against its disk.
    pub fn accepts_from(&self, node: NodeId) -> bool {
        !self.evidence.is_lost && self.witnesses.as_ref().is_none_or(|it| it.contains(&node))
    }

    fn proves_loss(&self, core: &Core, own: &Acknowledged) -> bool {
        let (term, last) = self.at_start;
        let term = if mutants::on(Mutant::ReplacedTailIsLoss) { Term(0) } else { term };
        if mutants::on(Mutant::LostDiskUnnoticed) {
            return false;
        }
        own.run != core.config.run && own.is_missing_from(term, last)
    }

    /// Counts a node as a witness without a report: this one, or one that has no evidence.
    pub fn add_witness(&mut self, core: &Core, node: NodeId) {
        self.add_witnesses(&[node], &core.raft.membership().voters().collect::<Vec<_>>());
    }

    fn add_witnesses(&mut self, nodes: &[NodeId], voters: &[NodeId]) {
        self.witnesses.take_if(|witnesses| {
            witnesses.extend(nodes);
            reached_by_majority(voters.iter().map(|voter| witnesses.contains(voter))) == Some(true)
        });
    }

    /// Notes the acknowledgement in a message to this leader, if it has one.
    pub fn on_raft_message(&mut self, core: &Core, runs: &Runs, envelope: &Envelope) {
        let matched = match envelope.message {
            Message::AppendResponse(AppendResponse::Accepted { matched, .. }) => matched,
            Message::HeartbeatResponse(response) => response.matched,
            _ => return,
        };
        if let Some(run) = runs.of(envelope.from).filter(|_| envelope.term == core.raft.term()) {
            self.note_as_leader(core, envelope.from, run, matched);
        }
    }

    fn note_as_leader(&mut self, core: &Core, node: NodeId, run: Run, index: Index) {
        if let Role::Leader(leader) = core.raft.role()
            && (leader.noop()..=core.raft.last().index).contains(&index)
            && core.latest_format() >= Format::V2
        {
            let entry = EntryId { term: core.raft.term(), index };
            self.evidence.note(node, Acknowledged { entry, run }, core.raft.membership());
        }
    }

    pub fn on_report(
        &mut self,
        core: &mut Core,
        runs: &Runs,
        now: Time,
        from: NodeId,
        report: Report,
    ) {
        let (id, members) = (core.raft.id(), core.raft.membership());
        for (&node, acknowledged) in &report.evidence.acknowledged {
            if node == id && !self.evidence.is_lost && self.proves_loss(core, acknowledged) {
                // The others are told at once.
                (self.evidence.is_lost, self.reported_at) = (true, None);
            }
            self.evidence.note(node, *acknowledged, members);
        }
        // A report that was made before this run connected may be older than the loss.
        let knows_this_run = report.runs.contains(&(id, core.config.run));
        if !report.evidence.is_lost {
            self.heard_at.insert(from, now);
            self.heard_at.retain(|&node, _| members.contains(node));
            if knows_this_run && self.witnesses.is_some() {
                // This node's own configuration may be so old that most of its voters are gone.
                let is_newer = report.last > core.raft.last();
                let voters = if is_newer { report.voters } else { members.voters().collect() };
                self.add_witnesses(&[&report.witnesses[..], &[from]].concat(), &voters);
            }
        } else if members.contains(from) {
            self.lost.retain(|&node, _| members.contains(node));
            if self.lost.insert(from, true).is_none() {
                log::error!("{}", explain_loss(core, from));
            }
            core.raft.set_rolled_back(from, true);
        }
        self.log_lost_majority(core);
        // A run that still waits replies unasked: the leader may not be in its configuration.
        if report.wants_reply || (self.witnesses.is_some() && !knows_this_run) {
            let reply = self.report(core, runs, now, Some(from));
            send_report(core, now, from, reply);
        }
    }

    /// Notes that a node has connected anew, perhaps as another run with an intact disk. A loss
    /// will show again.
    pub fn on_connected(&mut self, core: &mut Core, node: NodeId) {
        self.lost.entry(node).and_modify(|is_current| *is_current = false);
        if core.latest_format() >= Format::V2 {
            core.raft.set_rolled_back(node, false);
        }
    }

    fn log_lost_majority(&mut self, core: &Core) {
        let lacks_majority = !self.has_majority(core);
        if !std::mem::replace(&mut self.lacks_majority, lacks_majority) && lacks_majority {
            log::error!("{}: {NO_MAJORITY}", core.config.name);
        }
    }

    /// Takes a node with a lost disk out of Raft, and lets one that waits for evidence abstain.
    pub fn restrain_raft(&mut self, core: &mut Core, runs: &Runs, now: Time) {
        if self.evidence.is_lost {
            core.raft.note_lost_entries(now);
        }
        // If a leader has replaced the entry that raised the format, no node has any evidence.
        self.witnesses.take_if(|_| core.latest_format() < Format::V2);
        core.raft.set_abstaining(now, self.witnesses.is_some() || runs.is_refused());
    }

    /// Sends the reports that are due. They go before the `messages` of Raft in this turn.
    pub fn send_reports(&mut self, core: &mut Core, runs: &Runs, now: Time, messages: &[Envelope]) {
        let is_due = if core.leads {
            self.note_as_leader(core, core.raft.id(), core.config.run, core.raft.durable_index());
            messages.iter().any(|envelope| matches!(envelope.message, Message::Heartbeat(_)))
                && core.latest_format() >= Format::V2
                && self.reported_at.is_none_or(|(_, last)| now >= last + LEADER_INTERVAL)
        } else {
            self.wake_at(core).is_some_and(|at| now >= at)
        };
        if !is_due {
            return;
        }
        let report = self.report(core, runs, now, None);
        let is_recent = self.reported_at.is_some_and(|(_, last)| now < last + REPEAT_INTERVAL);
        if core.leads && is_recent && report == self.reported {
            return;
        }
        self.reported_at = Some((self.reported_at.map_or(now, |(first, _)| first), now));
        self.reported = report;
        self.log_lost_majority(core);
        for node in core.other_members() {
            send_report(core, now, node, self.reported.clone());
        }
    }

    /// The report for a node that has asked for it, or for all members.
    fn report(&self, core: &Core, runs: &Runs, now: Time, asked_by: Option<NodeId>) -> Report {
        let members = core.raft.membership();
        let stranger = asked_by.filter(|&node| !members.contains(node));
        let nodes = members.iter().map(|(node, _)| node).chain(stranger);
        let mut evidence = self.evidence.clone();
        evidence.acknowledged.retain(|&node, acknowledged| {
            // A machine that was restored with its memory continues a run that it has forgotten.
            if core.raft.has_rolled_back(node) && runs.of(node) == Some(acknowledged.run) {
                acknowledged.run = Run::default();
            }
            !core.raft.has_removed(node)
        });
        let witnesses = self.heard_at.iter().filter(|&(_, &at)| now < at + WITNESS_LIFETIME);
        Report {
            witnesses: witnesses.map(|(&node, _)| node).collect(),
            last: core.raft.last(),
            term: core.raft.term(),
            leads: core.leads,
            wants_reply: asked_by.is_none() && !core.leads,
            evidence,
            voters: members.voters().collect(),
            runs: nodes.filter_map(|node| Some((node, runs.of(node)?))).collect(),
            silent: Vec::new(),
        }
    }

    /// When a node that doesn't lead has to report next. Without a leader it does so even if it has
    /// passed the check: a member that it needs for an election may not know whom to ask.
    pub fn wake_at(&self, core: &Core) -> Option<Time> {
        let is_settled = core.raft.leader().is_some() && self.witnesses.is_none();
        if !self.evidence.is_lost && (is_settled || core.latest_format() < Format::V2) {
            return None;
        }
        let interval = if self.evidence.is_lost { LOST_INTERVAL } else { ASKING_INTERVAL };
        Some(self.reported_at.map_or(Time::ZERO, |(_, last)| last + interval))
    }

    fn is_lost(&self, core: &Core, node: NodeId) -> bool {
        let is_own = node == core.raft.id() && self.evidence.is_lost;
        is_own || self.lost.get(&node) == Some(&true) || core.raft.has_rolled_back(node)
    }

    /// Whether the voters whose disks aren't known to be lost are a majority.
    fn has_majority(&self, core: &Core) -> bool {
        let voters = core.raft.membership().voters();
        reached_by_majority(voters.map(|voter| !self.is_lost(core, voter))).unwrap_or(true)
    }

    pub fn warnings(&self, core: &Core, now: Time) -> Vec<String> {
        let lost = core.other_members().into_iter().filter(|&node| self.is_lost(core, node));
        let mut warnings: Vec<_> = lost.map(|node| explain_loss(core, node)).collect();
        let has_waited = self.reported_at.is_some_and(|(at, _)| now >= at + WAIT_WARNING_AFTER);
        if !self.has_majority(core) {
            warnings.push(NO_MAJORITY.to_owned());
        } else if self.witnesses.is_some() && has_waited && !self.evidence.is_lost {
            let warning = "this node doesn't vote until a majority has confirmed that its disk \
                           has lost nothing: start the members that are down";
            warnings.push(warning.to_owned());
        }
        warnings
    }
}

/// Adds the silent members only here, because a change among them is no reason for a report.
fn send_report(core: &mut Core, now: Time, to: NodeId, report: Report) {
    let report = Report { silent: core.silent_members(now), ..report };
    core.send(to, PeerMessage::Report(Box::new(report)));
}

fn explain_loss(core: &Core, node: NodeId) -> String {
    // In format 1 the node doesn't know, and would vote until a leader has agreed to the rebuild.
    let directory = if core.fsm.format() < Format::V2 { "an empty data directory, " } else { "" };
    format!(
        "{} doesn't count, because its disk has lost entries that it had acknowledged: restart it \
         with {directory}--rebuild and --join",
        core.raft.name_of(node)
    )
}
