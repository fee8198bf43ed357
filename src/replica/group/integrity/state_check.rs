//! State checks: the leader compares the states of all nodes.
//!
//! All nodes apply the same entries, so they should have the same state. A fault of the machine, or
//! two versions that execute an entry differently, would make them differ without a trace. So each
//! node keeps the hash of its state at every [`SAMPLE_EVERY`]th index, and the leader asks all
//! members for it, one index at a time:
//!
//! ```text
//!  leader                          member
//!    | -- ask: your hash at 2048? -> |
//!    | <- answer: 7c1f… ------------ |   once it has applied that index
//!    | -- verdict: it was 93aa… ---> |   only if a majority has another hash
//!    | <- request for a snapshot --- |
//! ```
//!
//! **The majority of the voters is right.** A node with another hash, even the leader, stops
//! serving clients and leading. It still stores entries and votes, because its log is not affected.
//! It serves again once it has installed a snapshot that is no older than its own state. If no
//! majority has the same hash, all nodes stop serving, and an operator has to act.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::hash_majority::{Comparison, compare_hashes};
use crate::fsm::Fsm;
use crate::fsm::data::hash;
use crate::raft::{EntryId, Index, Membership, NodeId, Raft, Time};
use crate::replica::group::core::Core;
use crate::replica::group::messages::{PeerMessage, StateMessage};
use crate::replica::group::snapshots::wanted::Wish;
use crate::replica::group::time::log_clock::Now;

/// A node keeps the hash of its state at the multiples of this index.
pub const SAMPLE_EVERY: u64 = 1024;

/// The number of hashes that a node keeps. If it has forgotten one, it is asked about a later one.
const SAMPLES: usize = 64;

/// The shortest time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The leader starts a check at this interval even without a new sample. A restart may have changed
/// a node's state.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// How long to wait before a message that has had no effect is sent again.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// How long members that don't answer can delay the verdict of one check. Several checks together
/// delay it by at most [`IDLE_INTERVAL`].
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes the hash of a membership differ from other hashes of the same bytes.
const MEMBERSHIP_SEED: u64 = 0x6d65_6d62_6572_7368;

/// The hash of a membership, which is a part of the state hash.
pub fn membership_hash(membership: &Membership) -> u64 {
    let mut bytes = Vec::new();
    membership.encode(&mut bytes);
    hash::bytes(MEMBERSHIP_SEED, &bytes)
}

/// The leader's check of one index.
#[derive(Debug, Default)]
struct StateCheck {
    index: Index,
    /// When the first check of this series began. If some voters have forgotten their hashes and no
    /// majority is known, a check is followed by one of a later index.
    open_since: Time,
    /// The leader's own hash.
    own: u64,
    begun: Time,
    sent: Time,
    answers: BTreeMap<NodeId, Option<u64>>,
    /// The hash of a majority, once known. It stays valid when members forget their hashes.
    majority: Option<u64>,
    /// Whether a verdict let a node serve again. The next check then follows soon, because that
    /// node's state may have changed since this index.
    let_node_resume: bool,
    /// Whether nothing more is expected of this check.
    is_closed: bool,
}

impl StateCheck {
    /// Stores the answer of a member. An answer without a hash doesn't replace an earlier one with
    /// a hash, because the member may just have forgotten it. But once the majority is known, it
    /// means that the member is replacing its state.
    fn store_answer(&mut self, from: NodeId, hash: Option<u64>) {
        let known = self.answers.entry(from).or_insert(hash);
        if hash.is_some() || self.majority.is_some() {
            *known = hash;
        }
    }

    /// Notes the verdict that is about to be sent to `recipients`, and closes the check if nothing
    /// more is expected of it. `majority` is `None` if no majority has the same hash. `is_late`
    /// says that the check has lasted for [`ANSWER_TIMEOUT`].
    fn conclude(
        &mut self,
        raft: &Raft,
        now: Time,
        majority: Option<u64>,
        recipients: &[NodeId],
        is_late: bool,
    ) {
        // A read replica that is down or doesn't serve must not delay the next check of the voters.
        let is_awaited =
            |&node: &NodeId| !raft.membership().is_read_replica(node) || is_up(raft, now, node);
        let awaited = Vec::from_iter(recipients.iter().copied().filter(is_awaited));

        let has_majority = majority.is_some();
        self.majority = majority;
        self.let_node_resume |= has_majority && awaited.iter().any(|&node| !raft.is_serving(node));

        // An open check repeats its verdict. A member that can't be reached gets it in a later one.
        if !awaited.is_empty() {
            let is_reachable =
                awaited.iter().any(|&node| node == raft.id() || raft.heard_lately(node, now));
            let gives_up = now.since(self.begun) >= IDLE_INTERVAL || !is_reachable;
            self.is_closed = has_majority && is_late && gives_up;
            return;
        }

        let members = raft.membership().iter().map(|(node, _)| node);
        let has_answered = |node: NodeId| node == raft.id() || self.answers.contains_key(&node);
        let all_answered = members.filter(is_awaited).all(has_answered);
        self.is_closed |= is_late || (all_answered && has_majority);
    }

    fn wake_at(&self) -> Time {
        if !self.is_closed {
            return self.sent + RESEND_INTERVAL;
        }
        let interval = if self.let_node_resume { CHECK_INTERVAL } else { IDLE_INTERVAL };
        self.begun + interval
    }
}

/// Whether a member responds to this leader, and serves clients.
fn is_up(raft: &Raft, now: Time, node: NodeId) -> bool {
    raft.heard_lately(node, now) && raft.is_serving(node)
}

/// Why this node doesn't trust its state.
#[derive(Debug, Clone, Copy)]
pub(in crate::replica::group) enum Distrust {
    /// The state is damaged, or a majority has another one.
    Wrong,
    /// The states differ, and no majority agrees.
    Undecided,
}

/// What a node knows about its own state, and as the leader about the states of the others.
#[derive(Debug, Default)]
pub(in crate::replica::group) struct StateChecks {
    samples: VecDeque<(Index, u64)>,
    /// The hash of the last applied membership.
    membership_hash: u64,
    check: Option<StateCheck>,
    /// A node that asked for the hash at an index which is not applied here yet.
    deferred_answer: Option<(NodeId, Index)>,
    distrust: Option<Distrust>,
}

impl StateChecks {
    /// Starts with a state that has this membership.
    pub fn of(membership: &Membership) -> Self {
        Self { membership_hash: membership_hash(membership), ..Self::default() }
    }

    /// Notes that an entry with a new membership is applied.
    pub fn note_membership(&mut self, membership: &Membership) {
        self.membership_hash = membership_hash(membership);
    }

    /// Whether this node has no reason to distrust its state.
    pub fn is_trusted(&self) -> bool {
        self.distrust.is_none()
    }

    /// Whether this node's state has to be replaced by a snapshot.
    fn is_wrong(&self) -> bool {
        matches!(self.distrust, Some(Distrust::Wrong))
    }

    fn sample_at(&self, index: Index) -> Option<u64> {
        self.samples.iter().find(|&&(at, _)| at == index).map(|&(_, hash)| hash)
    }

    /// The newest sample, if its index is higher than this one.
    fn sample_after(&self, index: Index) -> Option<(Index, u64)> {
        self.samples.back().copied().filter(|&(newest, _)| newest > index)
    }

    /// When the check has to continue.
    pub fn wake_at(&self) -> Option<Time> {
        self.check.as_ref().map(StateCheck::wake_at)
    }

    fn state_hash(&self, fsm: &Fsm) -> u64 {
        fsm.state_hash(self.membership_hash)
    }

    /// After an entry is applied, keeps the hash of the state if the index is a multiple of
    /// [`SAMPLE_EVERY`], or if a node waits for it.
    pub fn sample_state(&mut self, core: &mut Core, index: Index) {
        let is_due = self.deferred_answer.is_some_and(|(_, asked)| asked <= index);
        if !index.0.is_multiple_of(SAMPLE_EVERY) && !is_due {
            return;
        }

        self.note_sample(index, self.state_hash(&core.fsm));
        if is_due && let Some((to, asked)) = self.deferred_answer.take() {
            self.answer_state_check(core, to, asked);
        }
    }

    fn note_sample(&mut self, index: Index, hash: u64) {
        let samples = &mut self.samples;
        if samples.back().is_some_and(|&(last, _)| last >= index) {
            return;
        }
        if samples.len() >= SAMPLES {
            samples.pop_front();
        }
        samples.push_back((index, hash));
    }

    pub fn on_message(&mut self, core: &mut Core, now: Now, from: NodeId, message: StateMessage) {
        match message {
            StateMessage::Ask { index } if index > core.applied.index && core.fault.is_none() => {
                self.deferred_answer = Some((from, index));
            }
            StateMessage::Ask { index } => self.answer_state_check(core, from, index),
            StateMessage::Answer { index, hash } => {
                if let Some(check) = &mut self.check
                    && check.index == index
                    && core.raft.membership().contains(from)
                {
                    check.store_answer(from, hash);
                    // More answers may already have arrived in this turn, so it isn't late yet.
                    let is_late = false;
                    self.evaluate_check(core, now.time, is_late);
                }
            }
            StateMessage::Verdict { index, hash } => {
                if core.raft.leader() == Some(from) {
                    self.on_verdict(
                        core,
                        index,
                        self.hash_at(core.applied, &core.fsm, index),
                        hash,
                    );
                }
            }
        }
    }

    /// The hash of the state at an index, if it is still known.
    fn hash_at(&self, applied: EntryId, fsm: &Fsm, index: Index) -> Option<u64> {
        if index == applied.index { Some(self.state_hash(fsm)) } else { self.sample_at(index) }
    }

    fn answer_state_check(&mut self, core: &mut Core, to: NodeId, index: Index) {
        // A state that is known to be wrong must not count.
        let hash = self.hash_at(core.applied, &core.fsm, index).filter(|_| !self.is_wrong());
        if let Some(hash) = hash {
            // The verdict may arrive after more entries are applied.
            self.note_sample(index, hash);
        }
        core.outputs.send(to, PeerMessage::State(StateMessage::Answer { index, hash }));
    }

    /// Continues the state check if this node leads.
    pub fn compare_states(&mut self, core: &mut Core, now: Time) {
        if !core.leads {
            self.check = None;
            return;
        }

        let Some(check) = self.check.as_ref().filter(|check| !check.is_closed) else {
            return self.start_next_check(core, now);
        };
        if now.since(check.sent) < RESEND_INTERVAL {
            return;
        }

        let is_late = now.since(check.begun) >= ANSWER_TIMEOUT;
        self.evaluate_check(core, now, is_late);

        // That may have closed the check, or have started a new one, which has just asked.
        let is_open = |check: &StateCheck| !check.is_closed && check.sent < now;
        if self.check.as_ref().is_some_and(is_open) {
            self.ask_members(core, now);
        }
    }

    /// Starts the next check if it is time: of the newest sample or, after a longer interval, of
    /// the current state. On an idle cluster, all nodes have applied the same index then.
    fn start_next_check(&mut self, core: &mut Core, now: Time) {
        let last = self.check.as_ref();
        let last_index = last.map_or(Index(0), |last| last.index);
        let elapsed = last.map_or(IDLE_INTERVAL, |last| now.since(last.begun));
        let let_node_resume = last.is_some_and(|last| last.let_node_resume);

        let sample = self.sample_after(last_index).filter(|_| !let_node_resume);
        let has_reason = let_node_resume || sample.is_some();
        if elapsed >= IDLE_INTERVAL || (elapsed >= CHECK_INTERVAL && has_reason) {
            self.start_check(core, now, sample, now);
        }
    }

    /// Starts a check of this sample or, without one, of the current state.
    fn start_check(
        &mut self,
        core: &mut Core,
        now: Time,
        sample: Option<(Index, u64)>,
        open_since: Time,
    ) {
        let (index, own) =
            sample.unwrap_or_else(|| (core.applied.index, self.state_hash(&core.fsm)));
        self.note_sample(index, own);
        let new =
            StateCheck { index, own, open_since, begun: now, sent: now, ..StateCheck::default() };
        self.check = Some(new);
        self.ask_members(core, now);
    }

    /// Asks all members, even those that have answered: a restarted node may answer differently.
    fn ask_members(&mut self, core: &mut Core, now: Time) {
        let Some(check) = &mut self.check else { return };
        check.sent = now;
        let index = check.index;
        for node in core.other_members() {
            core.outputs.send(node, PeerMessage::State(StateMessage::Ask { index }));
        }
    }

    /// Compares the voters' state hashes, and sends a verdict to the nodes that must act on it. A
    /// verdict has the majority's hash. A verdict without a hash makes its recipient stop serving.
    ///
    /// `is_late` says that the check has timed out. If there is no majority yet because some voters
    /// had forgotten their hashes before they were asked, this starts a new check.
    fn evaluate_check(&mut self, core: &mut Core, now: Time, is_late: bool) {
        let Some(check) = &self.check else { return };
        let StateCheck { index, own, open_since, .. } = *check;
        let id = core.raft.id();
        let hash_of = |node: NodeId| match node == id {
            true => (!self.is_wrong()).then_some(own),
            false => check.answers.get(&node).copied().flatten(),
        };
        let hashes: Vec<Option<u64>> = core.raft.membership().voters().map(hash_of).collect();
        let finding = check.majority.map_or_else(|| compare_hashes(&hashes), Comparison::Majority);

        // `Pending` means that hashes differ, and that the missing ones will decide. Even after the
        // timeout, the leader waits for the voters that are up, until `IDLE_INTERVAL` has passed.
        if finding == Comparison::Pending {
            if !is_late {
                return;
            }
            let can_answer = |&voter: &NodeId| {
                hash_of(voter).is_none()
                    && is_up(&core.raft, now, voter)
                    && !core.raft.needs_snapshot(voter)
            };
            let awaited: Vec<NodeId> = core.raft.membership().voters().filter(can_answer).collect();
            let can_ask_again =
                self.is_trusted() && now.since(open_since) < IDLE_INTERVAL && !awaited.is_empty();
            if can_ask_again {
                // These voters have no hash, so any answer of theirs says that they no longer know
                // it.
                let has_forgotten = awaited.iter().any(|voter| check.answers.contains_key(voter));
                if has_forgotten {
                    self.start_check(core, now, self.sample_after(index), open_since);
                }
                return;
            }
        }

        let mut recipients = core.other_members();
        recipients.push(id);
        let verdict = match finding {
            Comparison::Majority(hash) => {
                // Nodes that stopped serving although they are right are told as well.
                recipients.retain(|&node| {
                    hash_of(node).is_some_and(|theirs| theirs != hash)
                        || !core.raft.is_serving(node)
                });
                Some(hash)
            }
            // Too few voters have answered for a majority, but none of them differs.
            Comparison::Equal => {
                recipients.clear();
                None
            }
            // No state is known to be right, so all nodes have to stop serving.
            Comparison::NoMajority | Comparison::Pending => None,
        };

        if let Some(check) = &mut self.check {
            check.conclude(&core.raft, now, verdict, &recipients, is_late);
        }
        for node in recipients {
            if node == id {
                self.on_verdict(core, index, Some(own), verdict);
            } else {
                core.outputs
                    .send(node, PeerMessage::State(StateMessage::Verdict { index, hash: verdict }));
            }
        }
    }

    /// Handles the verdict: `majority` is the majority's hash at an index, and `own` is this
    /// node's. A node that doesn't know its own hash can't compare.
    fn on_verdict(
        &mut self,
        core: &mut Core,
        index: Index,
        own: Option<u64>,
        majority: Option<u64>,
    ) {
        // A verdict must not replace or clear a fault that has another cause than the state.
        let can_compare = core.fault.is_none() || self.distrust.is_some();
        let stopped_earlier =
            index > core.applied.index && matches!(self.distrust, Some(Distrust::Undecided));
        if !can_compare || self.is_wrong() || (own.is_none() && !stopped_earlier) {
            return;
        }

        match majority {
            Some(hash) if own == Some(hash) => {
                self.resume_serving(core, "its state agrees with a majority's")
            }
            // The states differ; or this node stopped before that index, and can't compare.
            Some(_) => {
                self.distrust_state(
                    core,
                    Distrust::Wrong,
                    format!(
                        "this node's state differs from a majority's at index {index}: a snapshot \
                         will replace it; use another node until then"
                    ),
                );
            }
            None if self.distrust.is_none() => self.distrust_state(
                core,
                Distrust::Undecided,
                format!(
                    "the nodes' states differ at index {index}, and no majority agrees: start the \
                     members that are down, or restart one by one, so that each reads its state \
                     from its disk again"
                ),
            ),
            None => {}
        }
    }

    /// Treats the state as wrong, because its items differ from its own hash.
    pub fn on_damage(&mut self, core: &mut Core) {
        // A snapshot would mend no other kind of fault.
        if core.fault.is_none() || self.distrust.is_some() {
            let why = "this node's keys differ from its state hash, so check its memory: the \
                       leader's snapshot will replace them; if it is the only node, restart it";
            self.distrust_state(core, Distrust::Wrong, why.to_owned());
        }
    }

    fn distrust_state(&mut self, core: &mut Core, distrust: Distrust, why: String) {
        core.fail(why);
        self.distrust = Some(distrust);
        core.wanted_snapshot.wish = self.is_wrong().then_some(Wish::Replace(Index(0)));
        // From now on, this turn applies and serves nothing more.
        core.raft.suspend();
    }

    /// Serves clients again, because the state agrees with a majority's or was replaced.
    fn resume_serving(&mut self, core: &mut Core, reason: &str) {
        if self.distrust.is_some() || core.wanted_snapshot.replaces_state() {
            self.distrust = None;
            core.wanted_snapshot.wish = None;
            log::warn!("{} serves clients again: {reason}", core.config.name);
            core.fault = None;
            core.raft.resume();
        }
    }

    /// Starts over after the state was replaced by a snapshot of the leader.
    pub fn on_state_replaced(&mut self, core: &mut Core) {
        self.samples.clear();
        self.note_membership(core.raft.applied_membership());
        self.resume_serving(core, "it has installed the leader's snapshot");
    }
}
