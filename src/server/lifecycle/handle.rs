//! Shares the node's one state machine between the event loop and its tasks.

use std::cell::{RefCell, RefMut};
use std::time::Duration;

use crate::replica::group::Group;
use crate::replica::lifecycle::calls::LISTEN_FOR;
use crate::replica::lifecycle::decision::Holdings;
use crate::replica::lifecycle::facts::LifecycleFacts;
use crate::replica::lifecycle::machine::{Beginning, Lifecycle};
use crate::server::system::platform;

/// The variable by which a test spares a node the time for which it listens. Only a build with debug
/// assertions reads it.
const NO_LISTENING: &str = "RAFTCACHE_NO_LISTENING";

/// The state machine of this node's life, and the source of the facts that it needs.
pub struct Handle {
    machine: RefCell<Lifecycle>,
    facts: Box<dyn Fn() -> LifecycleFacts>,
}

impl Handle {
    /// Begins the life of a node. Its ports have to be open.
    pub(crate) fn new(beginning: Beginning, facts: impl Fn() -> LifecycleFacts + 'static) -> Self {
        let is_spared = cfg!(debug_assertions) && std::env::var_os(NO_LISTENING).is_some();
        let listens_for = if is_spared { Duration::ZERO } else { LISTEN_FOR };
        let machine = Lifecycle::new(beginning, platform::now().time, listens_for);
        Self { machine: RefCell::new(machine), facts: Box::new(facts) }
    }

    /// The state machine. No task may wait while it has this.
    pub(crate) fn machine(&self) -> RefMut<'_, Lifecycle> {
        self.machine.borrow_mut()
    }

    /// The present time, and the state of the group as tasks see it.
    pub(crate) fn facts(&self) -> LifecycleFacts {
        (self.facts)()
    }
}

/// Reads the clock, and what the state machine needs to know about a group.
pub(crate) fn facts_of(group: &Group) -> LifecycleFacts {
    let raft = group.raft();
    let is_shard = match (group.fsm().shard_state(), group.config().cluster) {
        // A backup from a time without other shards serves at once under its new id.
        (Some(own), Some(cluster)) => own.id == cluster.0 || group.fsm().is_sharded(),
        _ => group.config().shard.is_some() && !group.awaits_link(),
    };

    LifecycleFacts {
        now: platform::now().time,
        holdings: holdings(group),
        has_log: !raft.membership().is_empty(),
        is_only_member: is_only_member(group),
        keys: group.fsm().keys(),
        has_leader: raft.leader().is_some(),
        has_caught_up: group.has_applied_all_requests() && group.is_current(),
        was_written: was_written(group),
        has_authentication: !group.users().admits_any_node(),
        is_shard,
        awaits_link: group.awaits_link(),
    }
}

/// Says what a node would lose if it left its cluster; `None` if that depends on entries that aren't
/// applied yet.
pub fn holdings(group: &Group) -> Option<Holdings> {
    if group.raft().last().index.0 == 0 {
        return Some(Holdings::Nothing);
    }
    if was_written(group) || !is_only_member(group) {
        return Some(Holdings::Data);
    }
    group.has_applied_all_requests().then_some(Holdings::UnusedCluster)
}

/// Whether the applied entries have a write of a client. Log time is 0 until the first one and never
/// goes back. Keys and sessions are checked as well, because the clock may have been at 0 then.
fn was_written(group: &Group) -> bool {
    let fsm = group.fsm();
    fsm.log_time_ms() > 0 || fsm.keys() > 0 || fsm.sessions() > 0
}

/// Whether the cluster has no member besides this node.
pub fn is_only_member(group: &Group) -> bool {
    let raft = group.raft();
    raft.membership().iter().map(|(node, _)| node).eq([raft.id()])
}
