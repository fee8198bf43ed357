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

use std::cell::{Cell, RefCell};

use tokio::time::Instant;

use super::decision::HOLD_FOR;
use crate::group::{Group, Input};
use crate::raft::Time;
use crate::router::Hold;
use crate::server::lifecycle::start;
use crate::server::queues::inbox::Inbox;

/// The last tunnel that a shard has tried to open.
struct Call {
    /// A description of the calling node.
    caller: String,
    at: Instant,
}

/// The calls that this node has received from other shards.
#[derive(Default)]
pub(super) struct ShardCalls {
    last: RefCell<Option<Call>>,
    /// Whether the node has applied its whole log once. Until then, it may yet find a map there.
    has_caught_up: Cell<bool>,
    /// Whether the group already awaited a link when the last turn began.
    awaited_link: Cell<bool>,
}

impl ShardCalls {
    /// Notes that a node of another cluster opens a tunnel.
    pub fn note(&self, caller: String) {
        self.last.replace(Some(Call { caller, at: Instant::now() }));
    }

    /// Describes the last caller, unless that call is long ago or this cluster expects such calls.
    fn unexpected_caller(&self, group: &Group) -> Option<String> {
        let cluster = group.config().cluster?;
        let is_shard = match group.fsm().standing() {
            // A backup from a time without other shards serves at once under its new id.
            Some(own) => own.id == cluster.0 || group.fsm().is_sharded(),
            None => group.config().shard.is_some() && !group.awaits_link(),
        };
        if is_shard {
            return None;
        }
        let call = self.last.borrow();
        call.as_ref().filter(|call| call.at.elapsed() < HOLD_FOR).map(|call| call.caller.clone())
    }

    /// Tells the group before a turn whether it has to await a link. Returns the hold that keeps
    /// requests away until that takes effect.
    pub fn update(&self, group: &Group, inbox: &Inbox, listens_until: Time) -> Option<Hold> {
        if !self.has_caught_up.get() {
            self.has_caught_up.set(group.is_current() && group.has_applied_all_requests());
        }
        let may_be_lost =
            start::was_never_written(group) && self.unexpected_caller(group).is_some();
        if may_be_lost && !self.has_caught_up.get() {
            // Each node of the first shard passes through here after a restart, so it refuses nothing.
            return Some(Hold::WaitUntil(listens_until));
        }
        if may_be_lost != group.awaits_link() {
            inbox.submit(Input::AwaitLink(may_be_lost));
        }
        // The sharding layer begins to refuse requests a turn after the group has received that
        // input, and never sees those that already wait in the router.
        let is_in_effect = self.awaited_link.replace(group.awaits_link()) && group.awaits_link();
        (may_be_lost && !is_in_effect).then_some(Hold::Refuse)
    }

    /// The warning while a shard calls. `cachecli status` recognises it by its text up to the
    /// colon.
    pub fn warning(&self, group: &Group) -> Option<String> {
        let caller = self.unexpected_caller(group).filter(|_| self.has_caught_up.get())?;
        let prefix = if start::was_never_written(group) { "not serving: " } else { "" };
        Some(format!(
            "{prefix}{caller} calls this node, which belongs to another cluster: that shard expects \
             one of its own here. Stop it if it was replaced, or else restore the lost shard and \
             run `cachecli shards relink`"
        ))
    }
}
