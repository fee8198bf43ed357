//! What other nodes, the operator and the event loop ask of a [`Lifecycle`] between its steps.

use std::time::Duration;

use super::{LeftOut, Lifecycle, Phase};
use crate::raft::{ClusterId, Membership, NodeId, Time};
use crate::replica::lifecycle::calls::{CallKind, PeerCall};
use crate::replica::lifecycle::decision::{
    Answer, Decision, Holdings, agrees, decide, first_present,
};
use crate::replica::lifecycle::facts::{LifecycleFacts, Restrictions};
use crate::replica::lifecycle::join_list::Connected;
use crate::replica::peer::JoinStage;
use crate::replica::router::Hold;
use crate::request::warnings::{self, Warning};

/// The time for which `cachecli bootstrap --without` counts. A permission that stayed could
/// bootstrap a second cluster long after the operator has forgotten it.
const LEFT_OUT_FOR: Duration = Duration::from_secs(30);

/// The calls that a node makes at once.
pub struct DueCalls {
    pub kind: CallKind,
    pub cluster: ClusterId,
    pub addresses: Vec<String>,
}

impl Lifecycle {
    /// The addresses that surveys ask.
    pub fn addresses(&self) -> &[String] {
        &self.list.addresses
    }

    /// The answer of this node to a survey.
    pub fn stage(&self, facts: LifecycleFacts) -> JoinStage {
        let Some(ClusterId(cluster)) = self.origin.cluster else { return self.stage.clone() };
        JoinStage::Joined { cluster, has_log: facts.has_log, has_leader: facts.has_leader }
    }

    /// Whether this node waits with a seed. No cluster may take it in meanwhile.
    pub fn is_restored(&self) -> bool {
        self.origin.cluster.is_none() && matches!(self.stage, JoinStage::Restored { .. })
    }

    /// The cluster that this node ignores, because it was restored with `--copy`.
    pub fn original(&self) -> Option<ClusterId> {
        self.origin.original
    }

    /// The time before which this node agrees to no offer.
    pub fn listens_until(&self) -> Time {
        self.calls.listens_until
    }

    /// Whether this node stores the key of the cluster that `sender` offers to these voters.
    pub fn agrees(&self, facts: LifecycleFacts, sender: NodeId, voters: &[u128]) -> bool {
        let is_undisturbed = self.is_undisturbed(facts);
        let is_searching = matches!(self.phase, Phase::Searching(_));
        is_undisturbed && is_searching && agrees(&self.stage, sender.0, voters)
    }

    /// Notes a connection from a node that names a cluster.
    pub fn on_call(&mut self, facts: LifecycleFacts, call: PeerCall) {
        self.calls.note(self.origin, facts.now, call);
    }

    /// Notes which nodes are connected. This has to precede each step and each round of calls.
    pub fn set_connected(&mut self, connected: Connected) {
        self.list.connected = connected;
    }

    /// Returns the next round of calls to the list. A node without data makes none.
    pub fn due_calls(&self, facts: LifecycleFacts) -> Option<DueCalls> {
        let (kind, cluster) = if self.is_restored() {
            (CallKind::Restored, ClusterId(self.origin.seed?.backup.into()))
        } else if facts.holdings == Some(Holdings::Data) {
            (CallKind::Expecting, self.origin.cluster?)
        } else {
            return None;
        };

        // A copy mustn't alarm its original, and a rebuild needs the cluster that it moves to.
        let may_spare = self.original().is_some() || self.beginning.asks_for_rebuild();
        let is_spared = |address: &str| match self.list.cluster_at(address) {
            None => may_spare && !self.list.is_surveyed,
            Some(found) if self.beginning.asks_for_rebuild() => found != cluster,
            found => found == self.original(),
        };
        let called = self.list.unconnected().filter(|address| !is_spared(address));
        Some(DueCalls { kind, cluster, addresses: called.cloned().collect() })
    }

    /// Decides before a turn which requests the node serves.
    pub fn restrict(&mut self, facts: LifecycleFacts) -> Restrictions {
        let mut restrictions = self.calls.restrict(self.origin, facts);
        let of_rivals = self.rivals.hold(facts);
        if restrictions.hold.is_none() || of_rivals == Some(Hold::Refuse) {
            restrictions.hold = of_rivals;
        }

        let is_refusing = restrictions.hold == Some(Hold::Refuse);
        if is_refusing
            && !self.is_refusing
            && !self.is_ending()
            && let Some(warning) = self.other_cluster_warning(facts)
        {
            log::warn!("{}: {warning}", self.beginning.flags.name);
        }
        self.is_refusing = is_refusing;
        restrictions
    }

    fn other_cluster_warning(&self, facts: LifecycleFacts) -> Option<Warning> {
        self.rivals.warning(facts).or_else(|| self.calls.warning(self.origin, facts))
    }

    /// The warnings for the status of this node. `has_remote_peer` says whether a node of another
    /// machine has connected.
    pub fn warnings(
        &self,
        facts: LifecycleFacts,
        members: &Membership,
        has_remote_peer: bool,
    ) -> Vec<Warning> {
        let of_list = self.warning.clone().filter(|_| !self.rivals.may_conflict(facts));
        let mut warnings = Vec::from_iter(of_list);
        warnings.extend(self.other_cluster_warning(facts));

        let flags = &self.beginning.flags;
        if facts.has_leader && flags.bootstrap && self.list.leads_to(&flags.name) {
            warnings.extend(self.list.warning(members));
        }
        if flags.is_self_starting && has_remote_peer && members.is_voter(self.beginning.node) {
            let voters = members.iter().filter(|(_, member)| member.voter);
            let addresses = Vec::from_iter(voters.map(|(_, voter)| &voter.client_address[..]));
            warnings.push(warnings::join_lacks_majority(addresses.join(",")));
        }
        warnings
    }

    /// Serves `cachecli bootstrap --without`, after a survey with these answers. It only records a
    /// permission, which later steps use within `LEFT_OUT_FOR`.
    pub fn leave_out(
        &mut self,
        facts: LifecycleFacts,
        addresses: Vec<String>,
        answers: &[Answer],
    ) -> Result<(), String> {
        if self.is_restored() {
            return Err("this node is restored, and leaves out unreachable nodes by itself".into());
        }
        if self.own.is_read_replica {
            return Err("a read replica bootstraps no cluster: ask one of the other nodes".into());
        }

        let list = &self.list.addresses;
        if let Some(address) = addresses.iter().find(|address| !list.contains(address)) {
            return Err(format!("{address:?} is not in this node's list, {}", list.join(",")));
        }
        if let Some(address) = first_present(answers, &addresses) {
            return Err(format!("a node answers at {address}, so it can't be left out"));
        }

        // This is a dry run, so that the operator learns of anything else that prevents a bootstrap.
        let caller = self.calls.caller(self.origin, facts);
        let (decision, _) = decide(self.own, answers, &addresses, caller.as_deref());
        match decision {
            Decision::Found(_) | Decision::Agree(_) => {}
            Decision::Join(at) => return Err(format!("this node joins the cluster of {}", at[0])),
            Decision::Unlisted => return Err("--join doesn't name this node itself".to_owned()),
            Decision::Wait(reason) => return Err(reason),
        }

        let name = &self.beginning.flags.name;
        log::warn!("{name}: told to bootstrap a cluster without {}", addresses.join(","));
        self.left_out = LeftOut { addresses, until: facts.now + LEFT_OUT_FOR };
        Ok(())
    }
}
