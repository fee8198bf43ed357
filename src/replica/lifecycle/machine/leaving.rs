//! The ways in which a [`Lifecycle`] ends: the node stops, or it restarts without its data.
//!
//! A running node sets its data aside only if a leader has agreed to its rebuild, or if no client has
//! ever written to it. The latter is checked again after the last turn.

use super::{Lifecycle, Phase};
use crate::raft::Membership;
use crate::replica::lifecycle::decision::Holdings;
use crate::replica::lifecycle::facts::LifecycleFacts;

/// The reason why a node with a password declines an invitation.
pub const UNPROVED: &str = "it has a password that the other cluster hasn't proved: start it with \
                            --join and that cluster's password, on an empty data directory";

const IN_USE: &str = "it has data or other members: to move it anyway, start it with --join and \
                      an empty data directory";

const HAS_FLAGS: &str = "it was started with --join or --rebuild, and moves only if --join leads \
                         to the other cluster";

const SELF_STARTING: &str = "it is on another machine, and would bootstrap a second cluster after the \
                             loss of its disk: restart it with --join and the client addresses of \
                             all nodes, or with --bootstrap never";

/// What a stopped node does to its directory before it starts again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Restart {
    /// It sets its files aside.
    AsNewNode,
    /// It writes this address of its inviter to `leaving`.
    Invited(String),
    /// It sets its files aside, and writes `rebuilt`.
    Rebuilt,
    /// It changes nothing.
    WithData,
}

/// The request of a member of another cluster that this node moves there.
#[derive(Debug, Clone)]
pub struct Invitation {
    pub name: String,
    /// The member's address for clients; `None` if that isn't valid.
    pub address: Option<String>,
    /// Whether it has proved the password of an administrator of this node.
    pub is_proved: bool,
    /// Whether it is on another machine, and its cluster has no member at this node's address yet.
    pub adds_machine: bool,
}

impl Lifecycle {
    /// Whether the node has to stop, whether it starts again or not.
    pub fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Restarting(_) | Phase::Stopping)
    }

    /// Notes that the operator wants the process to exit. That cancels a restart.
    pub fn on_signal(&mut self) {
        self.phase = Phase::Stopping;
    }

    /// Notes that a leader has agreed to the rebuild.
    pub fn on_rebuild_approved(&mut self) {
        if !self.is_ending() {
            self.phase = Phase::Restarting(Restart::Rebuilt);
        }
    }

    /// Notes that a committed entry has removed this node.
    pub fn on_removed(&mut self) {
        if self.beginning.asks_for_rebuild() {
            // A leader agrees by removing the node, and its reply may be lost.
            self.on_rebuild_approved();
        } else if !self.is_ending() {
            log::warn!(
                "{}: this node was removed from its cluster and stops; its data directory can be \
                 deleted; {}",
                self.beginning.flags.name,
                Membership::WAY_BACK
            );
            self.phase = Phase::Stopping;
        }
    }

    /// Notes that this node invites another, until [`Self::end_inviting`]. It accepts no invitation
    /// meanwhile, or two nodes could leave their clusters for each other.
    pub fn begin_inviting(&mut self) {
        self.inviting += 1;
    }

    pub fn end_inviting(&mut self) {
        self.inviting -= 1;
    }

    /// Accepts an invitation, or returns why this node stays. Accepting makes the node restart, set
    /// its files aside, and join the inviter's cluster.
    pub fn on_invited(
        &mut self,
        facts: LifecycleFacts,
        invitation: Invitation,
    ) -> Result<(), &'static str> {
        let Invitation { name, address, is_proved, adds_machine } = invitation;
        let holdings = facts.holdings.ok_or("it hasn't applied its log yet: retry later")?;
        if holdings != Holdings::UnusedCluster {
            return Err(IN_USE);
        }
        let was_started_to_join = !self.beginning.discovery.is_alone();
        if was_started_to_join {
            return Err(HAS_FLAGS);
        }
        let needs_password = self.own.is_closed || facts.has_authentication;
        if needs_password && !is_proved {
            return Err(UNPROVED);
        }
        if adds_machine && self.beginning.flags.is_self_starting {
            return Err(SELF_STARTING);
        }
        let address = address
            .ok_or("the other node has named no valid address for clients: correct --advertise")?;

        // A repetition of the accepted invitation succeeds too.
        if matches!(&self.phase, Phase::Restarting(Restart::Invited(known)) if *known == address) {
            return Ok(());
        }
        if self.is_ending() {
            return Err("it is stopping: retry later");
        }
        // Without this, two nodes could leave their clusters for each other.
        if self.inviting > 0 {
            return Err("it is adding a node itself: repeat one of the two requests");
        }

        let reason = format!(
            "node {name:?} of another cluster, at {address}, expects this node there, and this \
             cluster was never written to"
        );
        self.start_over(Restart::Invited(address), &reason);
        Ok(())
    }

    pub(super) fn start_over(&mut self, restart: Restart, reason: &str) {
        log::warn!("{}: starting over as a new node: {reason}", self.beginning.flags.name);
        self.phase = Phase::Restarting(restart);
    }

    /// Returns how a node starts again after its last turn; `None` if its process exits.
    pub fn restart(&self, facts: LifecycleFacts) -> Option<Restart> {
        let Phase::Restarting(restart) = &self.phase else { return None };

        // A write or an entry may have arrived while the node was stopping.
        let has_data = matches!(facts.holdings, None | Some(Holdings::Data));
        if has_data && *restart != Restart::Rebuilt {
            return Some(Restart::WithData);
        }
        Some(restart.clone())
    }
}
