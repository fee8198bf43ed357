//! Notices *calls*: connections from nodes with other data, which show that this node may have lost
//! its disk.
//!
//! Each second, a node with data connects to all members of its cluster, and to the other addresses of
//! its [list](super::join_list). An empty node there must not serve beside it.
//!
//! | this node has | after its start | while it is called |
//! |---|---|---|
//! | no cluster | it listens before it bootstraps one | it bootstraps none |
//! | an unused cluster | it listens, and requests wait | it moves to the caller, or refuses requests |
//! | data or other members | it serves, unless it has [rivals](super::rivals) | it serves, and its status has a warning |
//!
//! An unused node listens after every start, because it may have stopped before the first call.
//! Calls need no proof, because a node that has lost its disk can check none. Those of other shards
//! have [their own rules](super::shard_calls).

use std::time::Duration;

use super::decision::{HOLD_FOR, Holdings, Restored};
use super::facts::{LifecycleFacts, Restrictions};
use super::shard_calls::ShardCalls;
use crate::raft::{ClusterId, Membership, Time};
use crate::replica::router::Hold;
use crate::request::warnings::{self, Warning};

/// The time between two calls to a listed address. Each needs about five round trips, so calls once a
/// second could come too late from another region.
pub const CALL_INTERVAL: Duration = Duration::from_millis(500);

/// The time for which a node listens. It covers the pause between two calls, and their way.
pub const LISTEN_FOR: Duration = Duration::from_millis(1500);

/// What a connection shows about its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// A member expects a node of its cluster at this address.
    Expecting,
    /// A restored node lists this address. The id of its cluster is the digest of its data.
    Restored,
    /// A member probes this address, maybe only because of an operator's mistaken JOIN.
    Probe,
    /// A member asks something else, maybe because it wants to move here.
    Question,
    /// A node of a shard opens a tunnel.
    Tunnel,
}

/// A connection from a node that names a cluster.
#[derive(Debug, Clone)]
pub struct PeerCall {
    pub kind: CallKind,
    pub cluster: ClusterId,
    /// The sender's name, and its address for clients.
    pub name: String,
    pub address: String,
}

impl PeerCall {
    fn describe(&self) -> String {
        let Self { name, cluster, .. } = self;
        let address = self.address.escape_debug();
        match self.kind {
            CallKind::Restored => format!("the restored node {name:?}, at {address},"),
            CallKind::Tunnel => format!("the node {name:?} of a shard, at {address},"),
            _ => format!("the member {name:?} of cluster {cluster}, at {address},"),
        }
    }
}

/// The data that this node has, which decides whose calls are foreign.
#[derive(Debug, Clone, Copy, Default)]
pub struct OwnData {
    pub cluster: Option<ClusterId>,
    pub seed: Option<Restored>,
    /// The cluster that this process ignores, because its node was restored with `--copy`.
    pub original: Option<ClusterId>,
}

impl OwnData {
    fn is_foreign(self, call: &PeerCall) -> bool {
        if call.kind != CallKind::Restored {
            return ![self.cluster, self.original].contains(&Some(call.cluster));
        }

        // The id of a restored cluster ends in the digest of its seed.
        let of_cluster = self.cluster.map(|cluster| cluster.0 as u64);
        let digest = of_cluster.or(self.seed.map(|seed| seed.backup));
        digest != Some(call.cluster.0 as u64)
    }
}

/// The calls that this node has received.
#[derive(Debug, Default)]
pub struct Calls {
    /// The last call of each recent caller, with its time. They stay in the order of their first calls,
    /// because a reason to wait is shown only once it has lasted.
    recent: Vec<(PeerCall, Time)>,
    shards: ShardCalls,
    pub listens_until: Time,
    /// The hold of the last turn.
    pub hold: Option<Hold>,
}

impl Calls {
    pub fn listening_until(listens_until: Time) -> Self {
        Self { listens_until, ..Self::default() }
    }

    /// Notes a connection if it is a call.
    pub fn note(&mut self, origin: OwnData, now: Time, call: PeerCall) {
        if !origin.is_foreign(&call) {
            return;
        }

        let counts = match call.kind {
            CallKind::Tunnel => return self.shards.note(now, call.describe()),
            CallKind::Expecting | CallKind::Restored => true,
            // Probes come each second, while a link may pause for longer than this node listens.
            CallKind::Probe => origin.cluster.is_none() || self.hold.is_some(),
            CallKind::Question => origin.cluster.is_none(),
        };
        if !counts {
            return;
        }

        self.recent.retain(|&(_, at)| now < at + HOLD_FOR);
        let is_same = |known: &PeerCall| known.cluster == call.cluster && known.name == call.name;
        if let Some(known) = self.recent.iter_mut().find(|(known, _)| is_same(known)) {
            *known = (call, now);
        } else {
            self.recent.truncate(Membership::LIMIT);
            self.recent.push((call, now));
        }
    }

    /// Describes a node with other data that has called recently.
    pub fn caller(&self, origin: OwnData, facts: LifecycleFacts) -> Option<String> {
        // A restored node that finds a cluster with data waits and warns by itself.
        let has_data = facts.holdings == Some(Holdings::Data);
        let is_harmless = |call: &PeerCall| has_data && call.kind == CallKind::Restored;

        let recent = self.recent.iter().filter(|&&(_, at)| facts.now < at + HOLD_FOR);
        let mut calls = recent.map(|(call, _)| call);
        calls.find(|call| origin.is_foreign(call) && !is_harmless(call)).map(PeerCall::describe)
    }

    /// Decides before a turn which requests the node serves.
    pub fn restrict(&mut self, origin: OwnData, facts: LifecycleFacts) -> Restrictions {
        let mut restrictions = match origin.cluster {
            Some(_) => self.shards.restrict(facts, self.listens_until),
            None => Restrictions { hold: None, awaits_link: false },
        };
        if restrictions.hold != Some(Hold::Refuse) {
            restrictions.hold = self.hold_of_unused(origin, facts).or(restrictions.hold);
        }
        self.hold = restrictions.hold;
        restrictions
    }

    fn hold_of_unused(&self, origin: OwnData, facts: LifecycleFacts) -> Option<Hold> {
        if matches!(facts.holdings, Some(Holdings::Nothing | Holdings::Data)) {
            return None;
        }

        let is_called = self.caller(origin, facts).is_some();
        let wait = Hold::WaitUntil(self.listens_until);
        if is_called {
            // A node that hasn't applied its log yet may have data, so it refuses nothing so far.
            return Some(if facts.holdings.is_some() { Hold::Refuse } else { wait });
        }
        (facts.now < self.listens_until).then_some(wait)
    }

    /// The warning of a node that has a cluster, while another one calls.
    pub fn warning(&self, origin: OwnData, facts: LifecycleFacts) -> Option<Warning> {
        origin.cluster?;
        // A member comes first, because joining its cluster repairs this node without a loss.
        let Some(caller) = self.caller(origin, facts) else { return self.shards.warning(facts) };

        let advice = "stop that one if it was replaced, restart it with another --join if that \
                      names this node by mistake, or else, if that one has the right data, start \
                      this node with a new, empty data directory and that address in --join";
        if self.hold == Some(Hold::Refuse) {
            let conflict = format!("{caller} calls this node");
            return Some(warnings::blocked_by_other_cluster(conflict, advice));
        }
        Some(warnings::called_by_other_cluster(caller, advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_always_a_call_and_a_probe_only_until_the_node_serves() {
        let origin = OwnData { cluster: Some(ClusterId(1)), ..OwnData::default() };
        let listens = Some(Hold::WaitUntil(Time::MAX));
        for (cluster, kind, hold, is_call) in [
            (5, CallKind::Expecting, None, true),
            (5, CallKind::Restored, None, true),
            (5, CallKind::Probe, listens, true),
            (5, CallKind::Probe, Some(Hold::Refuse), true),
            (5, CallKind::Probe, None, false),
            (5, CallKind::Question, listens, false),
            (5, CallKind::Tunnel, listens, false),
            (1, CallKind::Expecting, listens, false),
            (1, CallKind::Restored, listens, false),
        ] {
            let mut calls = Calls { hold, ..Calls::default() };
            let cluster = ClusterId(cluster);
            let call = PeerCall { kind, cluster, name: "b".into(), address: "b:1".into() };
            calls.note(origin, Time::ZERO, call);
            let caller = calls.caller(origin, LifecycleFacts::default());
            assert_eq!(caller.is_some(), is_call, "{kind:?} {hold:?}");
        }
    }
}
