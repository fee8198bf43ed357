//! Notices the calls of a shard whose map has another cluster at this node's address.
//!
//! A shard opens tunnels only to the addresses in its map. If one arrives at a cluster that is no
//! shard, the first shard has lost its disks, and this cluster would serve all slots beside the
//! other shards. These calls differ from [those of members](super::calls): the node can't join the
//! caller, and `shards relink` needs a cluster that runs. So they never stop a bootstrap.
//!
//! | this cluster | while a shard calls |
//! |---|---|
//! | is a shard, or was started with `--shard` | nothing changes, because its own map decides what it serves |
//! | was never written to | it awaits a link as with `--shard`: it serves the operator, but no keys |
//! | has data | it serves, and its status has a warning |

use super::decision::HOLD_FOR;
use super::facts::{LifecycleFacts, Restrictions};
use crate::raft::Time;
use crate::replica::router::Hold;
use crate::request::warnings::{self, Warning};

/// The calls that this node has received from other shards.
#[derive(Debug, Default)]
pub(super) struct ShardCalls {
    /// A description of the last node that has tried to open a tunnel.
    caller: String,
    /// The time until which its call counts.
    called_until: Time,
    /// Whether the node has applied its whole log once. Until then, it may yet find a map there.
    has_caught_up: bool,
    /// Whether the group already awaited a link when the last turn began.
    awaited_link: bool,
}

impl ShardCalls {
    /// Notes that a node of another cluster opens a tunnel.
    pub fn note(&mut self, now: Time, caller: String) {
        self.caller = caller;
        self.called_until = now + HOLD_FOR;
    }

    fn is_called_unexpectedly(&self, facts: LifecycleFacts) -> bool {
        !facts.is_shard && facts.now < self.called_until
    }

    /// Decides before a turn whether the group has to await a link. A hold keeps requests away until
    /// that takes effect.
    pub fn restrict(&mut self, facts: LifecycleFacts, listens_until: Time) -> Restrictions {
        self.has_caught_up |= facts.has_caught_up;
        let may_be_lost = !facts.was_written && self.is_called_unexpectedly(facts);
        if may_be_lost && !self.has_caught_up {
            // Each node of the first shard passes through here after a restart, so it refuses nothing.
            let hold = Some(Hold::WaitUntil(listens_until));
            return Restrictions { hold, awaits_link: facts.awaits_link };
        }

        // The sharding layer begins to refuse requests a turn after the group was told, and never
        // sees those that already wait in the router.
        let is_in_effect = self.awaited_link && facts.awaits_link;
        self.awaited_link = facts.awaits_link;
        let hold = (may_be_lost && !is_in_effect).then_some(Hold::Refuse);
        Restrictions { hold, awaits_link: may_be_lost }
    }

    /// The warning while a shard calls.
    pub fn warning(&self, facts: LifecycleFacts) -> Option<Warning> {
        if !self.has_caught_up || !self.is_called_unexpectedly(facts) {
            return None;
        }

        let advice = "that shard expects one of its own here. Stop it if it was replaced, or else \
                      restore the lost shard and run `cachecli shards relink`";
        if facts.was_written {
            return Some(warnings::called_by_other_cluster(&self.caller, advice));
        }
        let conflict = format!("{} calls this node", self.caller);
        Some(warnings::blocked_by_other_cluster(conflict, advice))
    }
}
