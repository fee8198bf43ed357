//! The life of a running node, as one state machine.
//!
//! ```text
//!  a start with
//!
//!  a seed ───────────▶ Restored ─── creates a cluster from the seed ──┐
//!                         │ finds one with the same data              │
//!                         ▼                                           ▼
//!  no cluster ───────▶ Searching ── creates one, or joins one ───▶ Member ◀── a start with a cluster
//!                                                                   ▲ │
//!  data set aside ───▶ Rejoining ── joins its old cluster ──────────┘ │ is unused and moves, or
//!                                                                     ▼ may be rebuilt
//!  any phase ── a signal, or its removal ──▶ Stopping             Restarting ──▶ the next start
//! ```
//!
//! - A *seed* is the data that `cached restore` or `cached recover` has prepared.
//! - A *survey* asks which node is at each address of the `--join` list.
//! - Each node with data or a seed [*calls*](super::calls) its missing members and its listed addresses,
//!   at least once a second. A call from another cluster, or with another seed, counts for 10 s.
//! - A node *listens* for calls during its first 1.5 s.
//! - A cluster is *unused* while it has one member and was never written to.
//! - A cluster's only member doesn't serve beside [another cluster of its list](super::rivals).
//!
//! # When a node creates a cluster
//!
//! There are three ways to create, or *bootstrap*, one. A node that is being rebuilt takes none, nor does
//! one whose cluster would be open only because its password is missing. With `--bootstrap never`, an
//! empty node takes neither of the first two.
//!
//! 1. **Alone.** An empty node without a list creates one as it [starts](super::plan), and begins as a
//!    member. While that cluster is unused, it serves only if it has listened and isn't called.
//! 2. **With its list** (`Searching`). Its last survey has found itself and other nodes, all of them
//!    empty. Apart from read replicas, they wait for the same voters. Only an operator can leave out a
//!    silent minority. The node with the smallest identity then offers the cluster, and creates it once
//!    all voters have agreed. No node offers, agrees or creates while it listens or is called.
//! 3. **From a seed** (`Restored`). No member of a cluster answers at its list or at the addresses of
//!    the old members, and it has never seen one working. No listed node has another seed or is about to
//!    bootstrap, and those with the same seed have chosen it. If it has a list, it has waited 10 s for
//!    the silent addresses there, has listened, and isn't called. A `--copy` ignores its original.
//!
//! # Using it
//!
//! One task repeats [`Lifecycle::step`]: it performs the [`LifecycleAction`], and passes the [`Event`] that
//! results. Other nodes, the operator and the event loop get their answers at once, from the methods in
//! `requests` and `leaving`.

mod leaving;
mod requests;

use std::collections::BTreeSet;
use std::time::Duration;

use super::calls::{Calls, OwnData};
use super::decision::{
    Answer, Decision, Holdings, Own, Restored, Restoring, Review, Sightings, decide, first_present,
    review,
};
use super::facts::LifecycleFacts;
use super::join_list::JoinList;
use super::plan::{DiscoverySettings, StartFlags, Way};
use super::rivals::Rivals;
use crate::raft::{ClusterId, Membership, NodeId, Time};
use crate::replica::peer::{JoinStage, JoinState};
use crate::request::warnings::{self, Warning};
pub use leaving::{Invitation, Restart, UNPROVED};

/// The pause between two surveys. It grows as long as nothing changes.
const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// The longest pause of one of several members, whose surveys only lead to warnings and to fewer calls.
const LONGEST_WAIT_AMONG_MEMBERS: Duration = Duration::from_secs(60);

/// The pause of a restored node.
const RESTORED_WAIT: Duration = Duration::from_millis(200);

/// A reason to wait is logged once it has lasted this long, because most pass by themselves.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// The number of different warnings that are logged, once each.
const MAX_LOGGED_WARNINGS: usize = 64;

/// The I/O that a node has to do next. It results in [`Event::Done`], unless another event is named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LifecycleAction {
    /// Wait, and pass [`Event::Woke`].
    Sleep(Duration),
    /// Survey the list, and pass [`Event::Surveyed`].
    Survey,
    /// Read the seed for [`Lifecycle::on_seed`]. Then survey its members too.
    SurveyWithSeed,
    /// Ask at these addresses to be added to their cluster.
    AskToJoin(Vec<String>),
    /// Offer the key of a new cluster to these voters, and pass [`Event::Offered`].
    Offer(Membership),
    /// Write the first entries of the cluster that was offered.
    Create,
    /// Create a cluster from the seed, if that is still this one.
    CreateFromSeed(Restored),
    /// Become an empty node and pass [`Event::SeedGivenUp`], if the seed is still this one.
    GiveUpSeed(Restored),
    /// Note on the disk that another cluster works, if the seed is still this one.
    HoldSeed(Restored),
}

/// The result of an [`LifecycleAction`].
#[derive(Debug, Clone)]
pub enum Event {
    /// The node has started, or has slept.
    Woke,
    Surveyed(Vec<Answer>),
    /// All voters have stored the key, or one hasn't for this reason.
    Offered(Result<(), String>),
    SeedGivenUp,
    Done,
}

/// See the diagram of the [module](self).
#[derive(Debug)]
enum Phase {
    Restored(Sightings),
    /// It has the decision after the last survey.
    Searching(Option<Decision>),
    Rejoining,
    /// It has the time at which its last survey began; `None` before the first one as a member.
    Member(Option<Time>),
    Restarting(Restart),
    Stopping,
}

/// What a process has found and decided as it started.
#[derive(Debug, Clone)]
pub struct Beginning {
    pub flags: StartFlags,
    pub discovery: DiscoverySettings,
    pub way: Way,
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    /// Whether its key file names the members of an earlier cluster.
    pub remembers_members: bool,
}

impl Beginning {
    /// Whether the node runs with its old data only until a leader agrees to its rebuild.
    pub fn asks_for_rebuild(&self) -> bool {
        self.discovery.wants_rebuild && self.cluster.is_some()
    }
}

/// An operator's permission to bootstrap without some addresses.
#[derive(Debug, Default)]
struct LeftOut {
    addresses: Vec<String>,
    until: Time,
}

/// See the [module](self).
#[derive(Debug)]
pub struct Lifecycle {
    pub beginning: Beginning,
    own: Own,
    phase: Phase,
    /// The time since which the node waits for the same thing.
    since: Time,
    origin: OwnData,
    /// What this node tells others while it has no cluster.
    stage: JoinStage,
    list: JoinList,
    calls: Calls,
    rivals: Rivals,
    /// Whether the last turn has refused requests.
    is_refusing: bool,
    left_out: LeftOut,
    /// The number of nodes that this one is inviting.
    inviting: usize,
    /// The reason why the node waits, or what is wrong with its list.
    warning: Option<Warning>,
    logged: BTreeSet<String>,
}

impl Lifecycle {
    /// Begins the life of a node whose ports are open. For the time `listens_for`, it waits for calls
    /// from an existing cluster before it takes part in a bootstrap.
    pub fn new(beginning: Beginning, now: Time, listens_for: Duration) -> Self {
        let Beginning { flags, discovery, cluster, .. } = &beginning;
        let phase = match cluster {
            Some(_) => Phase::Member(None),
            None if beginning.way == Way::Restore => Phase::Restored(Sightings::default()),
            None if beginning.remembers_members => Phase::Rejoining,
            None => Phase::Searching(None),
        };

        let is_new = !discovery.is_rebuilding && !matches!(phase, Phase::Rejoining);
        let own = Own {
            node: beginning.node.0,
            is_willing: is_new && flags.bootstrap && !discovery.joins_as_read_replica,
            is_read_replica: is_new && discovery.joins_as_read_replica,
            is_closed: flags.has_password,
        };
        let stage = match phase {
            // The digest follows once the seed is read. Until then, other restored nodes wait.
            Phase::Restored(_) => Restored::default().stage(Restored::NONE_CHOSEN),
            _ => {
                // No survey has been made yet, so the stage follows from `own` alone.
                let (_, stage) = decide(own, &[], &[], None);
                stage
            }
        };

        Self {
            own,
            phase,
            since: now,
            origin: OwnData { cluster: *cluster, ..OwnData::default() },
            stage,
            list: JoinList::new(discovery.list.clone()),
            calls: Calls::listening_until(now + listens_for),
            rivals: Rivals::new(cluster.is_some() && !discovery.list.is_empty()),
            is_refusing: false,
            left_out: LeftOut::default(),
            inviting: 0,
            warning: None,
            logged: BTreeSet::new(),
            beginning,
        }
    }

    /// Takes the result of the last action, and returns the next one. That is a sleep if the event
    /// needs no action, or belongs to a phase that has ended meanwhile.
    pub fn step(&mut self, facts: LifecycleFacts, event: Event) -> LifecycleAction {
        if let Event::Surveyed(answers) = &event {
            self.list.end_survey(answers);
        }

        let action = match (&self.phase, event) {
            (Phase::Restored(_), Event::Woke) => Some(LifecycleAction::SurveyWithSeed),
            (Phase::Restored(_), Event::Surveyed(answers)) => self.restore(facts, &answers),
            (Phase::Restored(_), Event::SeedGivenUp) => {
                self.origin.seed = None;
                // A cluster with the seed's data exists. Until its next survey, the node tells others
                // that it won't bootstrap one.
                self.stage = JoinStage::Unwilling;
                self.enter(Phase::Searching(None), facts.now);
                Some(LifecycleAction::Survey)
            }
            (Phase::Searching(_), Event::Woke) => Some(LifecycleAction::Survey),
            (Phase::Searching(_), Event::Surveyed(answers)) => self.search(facts, answers),
            (Phase::Searching(_), Event::Offered(Ok(()))) => {
                // A member of an existing cluster may have called this node during the offer.
                self.is_undisturbed(facts).then_some(LifecycleAction::Create)
            }
            (Phase::Searching(_), Event::Offered(Err(reason))) => {
                self.await_cluster(facts, &reason);
                None
            }
            (&Phase::Member(surveyed_at), Event::Woke) => self.watch_list(facts, surveyed_at),
            // With `Member(None)`, the survey began before this node joined. Its answers are ignored,
            // because they may be from before the cluster had a log.
            (Phase::Member(Some(_)), Event::Surveyed(answers)) => {
                self.review_list(facts, answers);
                None
            }
            _ => None,
        };

        if matches!(action, Some(LifecycleAction::Survey | LifecycleAction::SurveyWithSeed)) {
            self.list.begin_survey();
        }
        action.unwrap_or_else(|| LifecycleAction::Sleep(self.pause(facts.now)))
    }

    /// Notes the seed as it is now. The operator may have repeated the command.
    pub fn on_seed(&mut self, facts: LifecycleFacts, seed: Restored) {
        if matches!(self.phase, Phase::Restored(_)) && self.origin.seed != Some(seed) {
            self.origin.seed = Some(seed);
            self.origin.original = seed.is_copy.then_some(ClusterId(seed.original));
            self.stage = seed.stage(Restored::NONE_CHOSEN);
            self.enter(Phase::Restored(Sightings::default()), facts.now);
        }
    }

    /// Notes that the data directory now belongs to a cluster.
    pub fn on_joined(&mut self, facts: LifecycleFacts, cluster: ClusterId) {
        self.origin.cluster = Some(cluster);
        self.warning = None;
        if !self.is_ending() {
            self.enter(Phase::Member(None), facts.now);
        }
    }

    /// Whether the node knows its cluster, so that it asks only there to be added or to be found.
    pub fn knows_cluster(&self) -> bool {
        matches!(self.phase, Phase::Rejoining | Phase::Member(_))
    }

    fn enter(&mut self, phase: Phase, now: Time) {
        self.phase = phase;
        self.since = now;
    }

    fn pause(&self, now: Time) -> Duration {
        match self.phase {
            Phase::Restored(_) => RESTORED_WAIT,
            _ => (now.since(self.since) / 4).clamp(FIRST_WAIT, LONGEST_WAIT),
        }
    }

    /// Whether each node that expects this one has had the time to call, and none has.
    fn is_undisturbed(&self, facts: LifecycleFacts) -> bool {
        facts.now >= self.calls.listens_until && self.calls.caller(self.origin, facts).is_none()
    }

    /// Decides for a node that has no cluster and no data.
    fn search(&mut self, facts: LifecycleFacts, answers: Vec<Answer>) -> Option<LifecycleAction> {
        let answers = self.without_original(answers);
        let LeftOut { addresses, until } = &mut self.left_out;
        if *until <= facts.now || first_present(&answers, addresses).is_some() {
            addresses.clear();
        }

        let caller = self.calls.caller(self.origin, facts);
        let (decision, stage) = decide(self.own, &answers, addresses, caller.as_deref());
        self.stage = stage;
        if !matches!(&self.phase, Phase::Searching(Some(last)) if *last == decision) {
            self.enter(Phase::Searching(Some(decision.clone())), facts.now);
            self.warning = None;
        }

        match decision {
            Decision::Found(voters) => {
                self.is_undisturbed(facts).then_some(LifecycleAction::Offer(voters))
            }
            Decision::Join(addresses) => Some(LifecycleAction::AskToJoin(addresses)),
            Decision::Unlisted => Some(LifecycleAction::AskToJoin(self.list.addresses.clone())),
            Decision::Agree(reason) | Decision::Wait(reason) => {
                self.await_cluster(facts, &reason);
                None
            }
        }
    }

    fn await_cluster(&mut self, facts: LifecycleFacts, reason: &str) {
        if facts.now.since(self.since) >= LOG_AFTER {
            self.warning = Some(warnings::awaiting_cluster(reason));
            self.log_warning();
        }
    }

    /// Decides for a node that has a seed.
    fn restore(&mut self, facts: LifecycleFacts, answers: &[Answer]) -> Option<LifecycleAction> {
        let Phase::Restored(sightings) = &mut self.phase else { return None };
        let seed = self.origin.seed?;
        let has_list = !self.list.addresses.is_empty();
        let caller = self.calls.caller(self.origin, facts).filter(|_| has_list);
        let waited = facts.now.since(self.since);
        let (step, stage) =
            seed.decide(self.own.node, answers, caller.as_deref(), sightings, waited);
        self.stage = stage;

        match step {
            Restoring::Found if has_list && !self.is_undisturbed(facts) => None,
            Restoring::Found => {
                self.warning = Some(warnings::loading_restore());
                Some(LifecycleAction::CreateFromSeed(seed))
            }
            Restoring::Join => Some(LifecycleAction::GiveUpSeed(seed)),
            Restoring::Hold => Some(LifecycleAction::HoldSeed(seed)),
            Restoring::Wait(reason) => {
                self.warning = Some(warnings::awaiting_restore(reason));
                if waited >= LOG_AFTER {
                    self.log_warning();
                }
                None
            }
        }
    }

    /// Begins the next survey of a member, unless all listed addresses lead to its own cluster.
    fn watch_list(
        &mut self,
        facts: LifecycleFacts,
        surveyed_at: Option<Time>,
    ) -> Option<LifecycleAction> {
        let holdings = facts.holdings?;
        let is_settled = self.list.unconnected().next().is_none() && self.warning.is_none();
        if is_settled && holdings != Holdings::Nothing {
            return None;
        }

        if self.list.have_connections_changed() {
            self.since = facts.now;
        }

        // Each pause is as long as all earlier ones together. While many nodes start, a survey for
        // each new link would delay the other links.
        if holdings == Holdings::Data
            && !facts.is_only_member
            && let Some(last) = surveyed_at
        {
            let pause = last.since(self.since).clamp(LONGEST_WAIT, LONGEST_WAIT_AMONG_MEMBERS);
            if facts.now < last + pause {
                return None;
            }
        }

        self.phase = Phase::Member(Some(facts.now));
        Some(LifecycleAction::Survey)
    }

    /// Decides whether a member stays in its cluster.
    fn review_list(&mut self, facts: LifecycleFacts, answers: Vec<Answer>) {
        let Some(cluster) = self.origin.cluster else { return };
        let answers = self.without_original(answers);
        let has_password = self.own.is_closed || facts.has_authentication;
        let trusted = answers.iter().filter(|answer| answer.is_proved || !has_password);
        self.rivals.end_survey(cluster, trusted);

        let Some(holdings) = facts.holdings else { return };
        let own = Own { is_closed: facts.has_authentication, ..self.own };
        match review(own, cluster.0, holdings, &answers) {
            Review::Stay => self.warning = None,
            Review::Warn(warning) => {
                self.warning = Some(warning);
                // A node that refuses requests has another warning, with other advice.
                if !self.rivals.may_conflict(facts) {
                    self.log_warning();
                }
            }
            // The next start would set the directory aside again, whatever it holds by then.
            Review::StartOver(_) if self.beginning.discovery.is_rebuilding => {}
            Review::StartOver(reason) => self.start_over(Restart::AsNewNode, &reason),
        }
    }

    /// Leaves out the addresses that lead only to the original of a copy.
    fn without_original(&self, mut answers: Vec<Answer>) -> Vec<Answer> {
        let Some(ClusterId(original)) = self.origin.original else { return answers };
        let is_original = |node: &JoinState| match node.stage {
            JoinStage::Joined { cluster, .. } => cluster == original,
            _ => false,
        };
        answers
            .retain(|answer| !answer.nodes.as_ref().is_ok_and(|all| all.iter().all(is_original)));
        answers
    }

    fn log_warning(&mut self) {
        let Some(warning) = &self.warning else { return };
        if self.logged.len() >= MAX_LOGGED_WARNINGS {
            return;
        }

        let is_new = self.logged.insert(warning.to_string());
        if is_new {
            log::warn!("{}: {warning}", self.beginning.flags.name);
        }
    }
}
