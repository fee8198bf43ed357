//! Decides what a node does after `cached restore` or `cached recover`. These are pure functions.
//!
//! The *seed* is the data that such a command has prepared. It is *held* once the node has seen
//! another cluster working, which may have newer data. A held seed bootstraps no cluster until the
//! operator repeats the command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Answer, Failure, HOLD_FOR, called, nodes, refusal};
use crate::raft::ClusterId;
use crate::replica::peer::JoinStage;

/// A cluster counts as working once it has had a leader for this long. A member that has just lost
/// its majority still names its leader for a moment.
const LED_FOR: Duration = Duration::from_secs(1);

/// The facts about a seed that decide what its node does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Restored {
    /// A digest of the data. It becomes the lower half of the new cluster's id, by which later
    /// nodes with the same data know that cluster.
    pub backup: u64,
    /// The log index at which the data ends.
    pub index: u64,
    /// The cluster that the data comes from.
    pub original: u128,
    /// Whether the new cluster may run beside that one.
    pub is_copy: bool,
    /// Whether the disk has the note that another cluster was seen working.
    pub is_held: bool,
}

/// The next step of a restored node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Restoring {
    /// It bootstraps a cluster from its seed.
    Found,
    /// It gives up its seed, and joins the cluster that was bootstrapped from the same data.
    Join,
    /// It notes on its disk that another cluster works.
    Hold,
    /// It can do nothing, for this reason.
    Wait(String),
}

/// What a restored node remembers of earlier answers. Times count from its first question.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sightings {
    answered_at: BTreeMap<String, Duration>,
    led_since: Option<Duration>,
}

const TAKE_BACK: &str = "move the file `restored` out of the data directory, and start this node \
                         again with a member in --join";

impl Restored {
    /// Stands for the chosen node in [`Self::stage`] while none is chosen.
    pub const NONE_CHOSEN: u128 = 0;

    /// The stage of a node that has chosen the node `founder` to bootstrap the cluster.
    pub fn stage(self, founder: u128) -> JoinStage {
        JoinStage::Restored { backup: self.backup, index: self.index, founder }
    }

    /// Returns the next step of the node `own`, and the stage that it tells the others. It also
    /// records the answers in `seen`. `now` is the time since its first survey with this seed.
    pub fn decide(
        self,
        own: u128,
        answers: &[Answer],
        caller: Option<&str>,
        seen: &mut Sightings,
        now: Duration,
    ) -> (Restoring, JoinStage) {
        // An address that has never answered gets the time 0, so it too is waited for at first.
        for Answer { address, nodes, .. } in answers {
            let answered_at = seen.answered_at.entry(address.clone()).or_default();
            if !matches!(nodes, Err(Failure::Silent(_))) {
                *answered_at = now;
            }
        }

        let obstacle = || self.obstacle(answers, caller).map(Restoring::Wait);
        if let Some(step) = self.meet_clusters(answers, seen, now).or_else(obstacle) {
            return (step, self.stage(Self::NONE_CHOSEN));
        }

        // All other restored nodes have the same seed, or there would have been an obstacle. The
        // node with the smallest identity is chosen to bootstrap the cluster.
        let rivals = || {
            nodes(answers).filter(|(_, peer)| {
                peer.node != own && matches!(peer.stage, JoinStage::Restored { .. })
            })
        };
        let chosen = rivals().map(|(_, peer)| peer.node).fold(own, u128::min);

        // This node waits if another one is chosen, if another one hasn't chosen it yet, or if an
        // address has been silent for less than `HOLD_FOR`. A node that hasn't chosen this one may
        // have missed its start, and be bootstrapping already.
        let rival = rivals().find(|(_, peer)| peer.node == chosen);
        let unready = rivals().find(|(_, peer)| peer.stage != self.stage(own));
        let silent = seen.answered_at.iter().find(|&(_, &at)| at < now && now < at + HOLD_FOR);

        let step = match (rival.or(unready), silent) {
            (Some((Answer { address, .. }, _)), _) => Restoring::Wait(format!(
                "{address} has restored the same data, and may bootstrap the cluster; see its log"
            )),
            (None, Some((address, _))) => Restoring::Wait(format!(
                "{address} doesn't answer; after {HOLD_FOR:?}, this node bootstraps the cluster \
                 without it"
            )),
            (None, None) => Restoring::Found,
        };
        (step, self.stage(chosen))
    }

    /// Returns the step if a member of a cluster answers, other than the original of a copy. The
    /// node joins if that is the only cluster, has its seed, and has a leader. It holds its seed
    /// once another cluster has had a leader for [`LED_FOR`], and otherwise it waits. A node that
    /// refuses this one counts as such a leader. This also updates `seen.led_since`.
    fn meet_clusters(
        self,
        answers: &[Answer],
        seen: &mut Sightings,
        now: Duration,
    ) -> Option<Restoring> {
        let mut clusters = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut with_leader = BTreeSet::new();
        for (answer, node) in nodes(answers) {
            if let JoinStage::Joined { cluster, has_leader, .. } = node.stage
                && !(self.is_copy && cluster == self.original)
            {
                clusters.entry(cluster).or_default().insert(&node.name, &answer.address);
                if has_leader {
                    with_leader.insert(cluster);
                }
            }
        }

        // A restored cluster has the digest of its seed as the lower half of its id.
        let is_foreign = |cluster: &u128| *cluster as u64 != self.backup;
        // If a cluster with authentication refuses a node, it doesn't say whether it has a leader.
        let may_be_led = with_leader.iter().any(is_foreign) || refusal(answers).is_some();
        seen.led_since = if may_be_led { seen.led_since.or(Some(now)) } else { None };
        let must_hold = !self.is_held && seen.led_since.is_some_and(|since| now >= since + LED_FOR);

        // A cluster with other data takes precedence over one with the data of this seed.
        let Some((&cluster, members)) = clusters.iter().max_by_key(|(id, _)| is_foreign(id)) else {
            return must_hold.then_some(Restoring::Hold);
        };
        if !is_foreign(&cluster) && clusters.len() == 1 && !with_leader.is_empty() {
            return Some(Restoring::Join);
        }
        if must_hold {
            return Some(Restoring::Hold);
        }

        let members: Vec<_> =
            members.iter().map(|(name, at)| format!("{name:?} at {at}")).collect();
        let (which, copy) = match cluster == self.original {
            true => ("the old cluster".to_owned(), "; to run beside it, restore with --copy"),
            false => (format!("cluster {}", ClusterId(cluster)), ""),
        };
        let repeat = match self.is_held || seen.led_since.is_some() {
            true => ", and then repeat `cached restore` or `cached recover`",
            false => "",
        };
        Some(Restoring::Wait(format!(
            "members of {which} still answer: {}. To replace that cluster, stop its nodes \
             permanently{repeat}; to keep it, {TAKE_BACK}{copy}",
            members.join(", ")
        )))
    }

    /// Returns what forbids a bootstrap although no member of a cluster answers.
    fn obstacle(self, answers: &[Answer], caller: Option<&str>) -> Option<String> {
        if self.is_held && refusal(answers).is_none() {
            return Some(format!(
                "this node has seen another cluster working, which may have newer data. If that is \
                 gone permanently, repeat `cached restore` or `cached recover`; to keep it, \
                 {TAKE_BACK}"
            ));
        }

        let others = nodes(answers).filter_map(|(Answer { address, .. }, node)| match &node.stage {
            JoinStage::Restored { backup, index, .. } if *backup != self.backup => Some(format!(
                "{:?} at {address} has restored different data, up to index {index}, and this node \
                 up to {}: choose one, and start the other with a new, empty data directory",
                node.name, self.index
            )),
            JoinStage::Waiting { voters, .. } if !voters.is_empty() => Some(format!(
                "{address} is about to bootstrap an empty cluster: name this node in its --join"
            )),
            _ => None,
        });

        let others = others.reduce(|all, next| format!("{all}; {next}"));
        others.or_else(|| refusal(answers).cloned()).or_else(|| called(caller, TAKE_BACK))
    }
}
