//! Decides which process is admitted if two have the same identity, as after a machine was cloned.
//!
//! A node exchanges messages with one process instance ([`Run`]) of each other node. When another
//! instance appears while the earlier one is still connected, the node sends the earlier one a
//! random question:
//!
//! - If it answers within [`ANSWER_TIMEOUT`], the newcomer is refused, and tries again.
//! - Otherwise its connections are closed, which admits the newcomer.
//!
//! A follower admits the instances that its leader reports, so that all nodes agree. It asks only
//! those that the leader doesn't name: the leader itself, and nodes that aren't connected to it.
//!
//! Without a leader, two nodes can each admit a different instance, and one identity could vote
//! twice in a term. So an instance doesn't vote while any node refuses it because another instance
//! answers.
//!
//! Without this check, the acknowledgements of two disks would count as those of one.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::acknowledged::{Report, Run};
use crate::raft::{NodeId, Raft, Term, Time};
use crate::replica::group::core::Core;
use crate::replica::group::effects::RunEvent;
use crate::replica::group::messages::PeerMessage;
use crate::replica::group::outputs::Outputs;
use crate::request::warnings::{self, Warning};

/// How long the earlier process instance has for its answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// The shortest time before a question is repeated, in case it was lost.
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);

/// How long a refusal is remembered. A refused process instance tries again more often than this.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(3);

/// Whether a node exchanges messages with a process instance of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunVerdict {
    /// It does.
    Admitted,
    /// It doesn't yet. [`RunEvent::Appeared`] leads to a decision.
    Pending,
    /// It doesn't, because another instance answers.
    Refused,
}

/// The process instance that is admitted for a node.
#[derive(Debug, Clone, Copy)]
struct Admitted {
    run: Run,
    /// Whether it has just shown that it still runs.
    is_alive: bool,
}

/// The verdict on a process instance, given the one that is admitted for its node.
fn verdict_beside(admitted: Option<Admitted>, run: Run) -> RunVerdict {
    let Some(admitted) = admitted else { return RunVerdict::Admitted };
    if run == admitted.run {
        return RunVerdict::Admitted;
    }
    if admitted.is_alive { RunVerdict::Refused } else { RunVerdict::Pending }
}

/// The verdicts on all process instances, as they are until the next turn.
#[derive(Debug, Default)]
pub(crate) struct RunVerdicts(BTreeMap<NodeId, Admitted>);

impl RunVerdicts {
    pub fn on(&self, node: NodeId, run: Run) -> RunVerdict {
        verdict_beside(self.0.get(&node).copied(), run)
    }
}

/// A question to a process instance, which shows whether it is alive.
#[derive(Debug)]
struct Question {
    number: u64,
    deadline: Time,
    repeat_at: Time,
    is_answered: bool,
}

/// The process instances of the other nodes.
#[derive(Debug)]
pub struct ProcessInstances {
    /// The instance from which each node's messages come.
    connected: BTreeMap<NodeId, Run>,
    /// The questions to those instances. An answered one stays until its deadline.
    questions: BTreeMap<NodeId, Question>,
    /// The instances in the last report of a leader, and its term.
    named: (Term, Vec<(NodeId, Run)>),
    /// The nodes that refuse this process instance, and until when that is remembered.
    refused_by: BTreeMap<NodeId, Time>,
    /// The nodes of which this one refuses a second instance, and until when that is remembered.
    doubled: BTreeMap<NodeId, Time>,
    rng: Xoshiro256PlusPlus,
}

impl ProcessInstances {
    pub fn new(seed: u64) -> Self {
        Self {
            connected: BTreeMap::new(),
            questions: BTreeMap::new(),
            named: (Term(0), Vec::new()),
            refused_by: BTreeMap::new(),
            doubled: BTreeMap::new(),
            rng: Xoshiro256PlusPlus::seed_from_u64(!seed),
        }
    }

    /// The process instance of a node that is connected to this one.
    pub fn of(&self, node: NodeId) -> Option<Run> {
        self.connected.get(&node).copied()
    }

    /// The process instance that this node's leader has reported for a node.
    fn named_by_leader(&self, raft: &Raft, node: NodeId) -> Option<Run> {
        let (term, runs) = &self.named;
        let follows = *term == raft.term() && raft.leader().is_some();
        if !follows {
            return None;
        }
        runs.iter().find(|&&(named, _)| named == node).map(|&(_, run)| run)
    }

    /// The only process instance of a node with which this one exchanges messages; `None` if any will do.
    fn admitted(&self, core: &Core, node: NodeId) -> Option<Admitted> {
        // A probe can find a clone of this node itself.
        let own = (node == core.raft.id()).then_some(core.config.run);
        let run = own.or(self.named_by_leader(&core.raft, node)).or(self.of(node))?;

        let has_answered = self.questions.get(&node).is_some_and(|question| question.is_answered);
        Some(Admitted { run, is_alive: own.is_some() || has_answered })
    }

    pub fn verdict(&self, core: &Core, node: NodeId, run: Run) -> RunVerdict {
        verdict_beside(self.admitted(core, node), run)
    }

    /// Copies what [`Self::verdict`] needs for any node.
    pub(crate) fn verdicts(&self, core: &Core) -> RunVerdicts {
        let (_, runs) = &self.named;
        let named = runs.iter().map(|&(node, _)| node);
        let nodes = named.chain(self.connected.keys().copied()).chain([core.raft.id()]);
        RunVerdicts(nodes.filter_map(|node| Some((node, self.admitted(core, node)?))).collect())
    }

    /// Whether any node refuses this process instance.
    pub fn is_refused(&self) -> bool {
        !self.refused_by.is_empty()
    }

    pub fn on_event(&mut self, core: &mut Core, now: Time, node: NodeId, event: RunEvent) {
        match event {
            RunEvent::Connected(run) => {
                self.forget(node);
                if run != Run::default() {
                    self.connected.insert(node, run);
                }
            }
            RunEvent::Appeared(run) => self.ask_earlier_instance(core, now, node, run),
            RunEvent::Refuses => {
                let is_new = self.refused_by.insert(node, now + REFUSAL_LIFETIME).is_none();
                if is_new {
                    log::error!("{}: {}", core.config.name, explain_refusal(&core.raft, node));
                }
            }
        }
    }

    fn ask_earlier_instance(&mut self, core: &mut Core, now: Time, node: NodeId, newcomer: Run) {
        let decides = self.named_by_leader(&core.raft, node).is_none();
        if !decides || self.verdict(core, node, newcomer) != RunVerdict::Pending {
            return;
        }

        let question = self.questions.entry(node).or_insert_with(|| Question {
            number: self.rng.random(),
            deadline: now + ANSWER_TIMEOUT,
            repeat_at: now,
            is_answered: false,
        });
        if now >= question.repeat_at {
            question.repeat_at = now + REPEAT_INTERVAL;
            core.outputs.send(node, PeerMessage::RunQuestion(question.number));
        }
    }

    pub fn on_answer(&mut self, now: Time, from: NodeId, number: u64) {
        if let Some(question) = self.questions.get_mut(&from)
            && question.number == number
        {
            question.is_answered = true;
            self.doubled.insert(from, now + REFUSAL_LIFETIME);
        }
    }

    /// Takes over the decisions of the leader, if the report is from it.
    pub fn on_report(&mut self, core: &mut Core, from: NodeId, report: &Report) {
        if report.runs.contains(&(core.raft.id(), core.config.run)) {
            self.refused_by.remove(&from);
        }

        // The leader's first report arrives before its first heartbeat.
        if !report.leads || report.term < core.raft.term() {
            return;
        }
        self.named = (report.term, report.runs.clone());
        for &(node, run) in &report.runs {
            self.questions.remove(&node);
            if self.of(node).is_some_and(|connected| connected != run) {
                self.close(&mut core.outputs, node);
            }
        }
    }

    /// Closes the connections of process instances that haven't answered in time.
    pub fn close_unresponsive(&mut self, outputs: &mut Outputs, now: Time) {
        if self.questions.is_empty() && self.refused_by.is_empty() && self.doubled.is_empty() {
            return;
        }

        let expired: Vec<_> =
            self.questions.extract_if(.., |_, question| now >= question.deadline).collect();
        for (node, question) in expired {
            if !question.is_answered {
                self.close(outputs, node);
            }
        }

        self.refused_by.retain(|_, until| now < *until);
        self.doubled.retain(|_, until| now < *until);
    }

    fn close(&mut self, outputs: &mut Outputs, node: NodeId) {
        if let Some(run) = self.of(node) {
            outputs.effects.closed_runs.push((node, run));
        }
        self.forget(node);
    }

    /// Notes that a node has no connection to this one any more.
    pub fn forget(&mut self, node: NodeId) {
        self.connected.remove(&node);
        self.questions.remove(&node);
    }

    pub fn wake_at(&self) -> Option<Time> {
        let deadlines = self.questions.values().map(|question| question.deadline);
        deadlines.chain(self.refused_by.values().copied()).min()
    }

    pub fn warnings(&self, raft: &Raft) -> impl Iterator<Item = Warning> {
        let doubled = self.doubled.keys().map(|&node| {
            let name = raft.name_of(node);
            warnings::member_cloned(name)
        });
        doubled.chain(self.refused_by.keys().next().map(|&node| explain_refusal(raft, node)))
    }
}

fn explain_refusal(raft: &Raft, node: NodeId) -> Warning {
    warnings::refused_as_clone(raft.name_of(node))
}
