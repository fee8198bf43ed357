//! Notices *calls*: connections from the members of another cluster, which show that this node may
//! have lost its disk.
//!
//! The members of a cluster keep connecting to the address of one that is missing. An empty node at
//! that address must not serve beside them, because it would grant a lock that they have granted.
//!
//! | this node has | after its start | while another cluster calls |
//! |---|---|---|
//! | no cluster | it listens before it bootstraps one | it bootstraps none |
//! | an unused cluster | it listens, and requests wait | it [moves](crate::server::lifecycle::invitation), or refuses requests |
//! | data or other members | it serves at once | it serves, and its status has a warning |
//!
//! An unused node listens after every start, because it may have stopped before the first call.
//! Calls need no proof, because a node that has lost its disk can check none. Those of other shards
//! have [their own rules](super::shard_calls).

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::decision::HOLD_FOR;
use super::shard_calls::ShardCalls;
use crate::address;
use crate::group::Group;
use crate::protocol::peer::{Hello, Intent};
use crate::raft::{ClusterId, Time};
use crate::router::Hold;
use crate::server::lifecycle::start;
use crate::server::queues::inbox::Inbox;
use crate::server::system::os;

/// The time for which a node listens. Members try to reach a missing node once a second, so it
/// would have been called by then.
const LISTEN_FOR: Duration = Duration::from_millis(1500);

/// The variable by which a test spares a node that time. Only a build with debug assertions reads it.
const NO_LISTENING: &str = "RAFTCACHE_NO_LISTENING";

/// The last connection from a member of another cluster.
struct Call {
    cluster: ClusterId,
    /// One of its members, and that member's last call. It stays the same for as long as it calls,
    /// because a reason to wait is shown only once it has lasted.
    caller: (String, Instant),
    at: Instant,
}

/// The calls that this node has received from other clusters.
#[derive(Default)]
pub(crate) struct Calls {
    last: RefCell<Option<Call>>,
    /// The cluster that this node ignores, because it was restored with `--copy`.
    pub(super) original: Cell<Option<ClusterId>>,
    shards: ShardCalls,
    listens_until: Cell<Time>,
    /// The hold of the last turn.
    hold: Cell<Option<Hold>>,
}

impl Calls {
    /// Begins the time for which the node listens. Its port for nodes has to be open.
    pub(super) fn begin_listening(&self) {
        let is_spared = cfg!(debug_assertions) && std::env::var_os(NO_LISTENING).is_some();
        let duration = if is_spared { Duration::ZERO } else { LISTEN_FOR };
        self.listens_until.set(os::now().time + duration);
    }

    /// Whether a cluster that knows this address may not have had the time to call yet.
    pub(super) fn is_listening(&self) -> bool {
        os::now().time < self.listens_until.get()
    }

    /// Notes a hello if it is a call of another cluster than `own`.
    pub fn note(&self, hello: &Hello, intent: Intent, source: IpAddr, own: Option<ClusterId>) {
        let sender = &hello.sender;
        let Some(cluster) = sender.cluster else { return };
        if [own, self.original.get()].contains(&sender.cluster) {
            return;
        }
        let address = address::with_host(&sender.client_address, source);
        let (name, address) = (&sender.name, address.escape_debug());
        // Another shard is another cluster by design, and doesn't take this node for its member.
        if intent == Intent::Tunnel {
            return self.shards.note(format!("the node {name:?} of a shard, at {address},"));
        }
        if !self.is_call(hello, intent, own) {
            return;
        }
        let caller = format!("the member {name:?} of cluster {cluster}, at {address},");
        let at = Instant::now();
        let known = self.last.take().filter(|call| call.cluster == cluster);
        let named = known.map(|call| call.caller);
        let other = named.filter(|(name, named_at)| *name != caller && at < *named_at + HOLD_FOR);
        self.last.replace(Some(Call { cluster, caller: other.unwrap_or((caller, at)), at }));
    }

    /// Whether a hello of another cluster suggests that it has a member at this address.
    fn is_call(&self, hello: &Hello, intent: Intent, own: Option<ClusterId>) -> bool {
        if hello.to.is_some() {
            return true;
        }
        // A probe names no addressee, and may also come from an operator's mistaken JOIN. So it
        // doesn't stop a node that serves. But it is the only call that comes every second, while a
        // link may pause for longer than this node listens.
        let is_probe_of_held_node = intent == Intent::Link && self.hold.get().is_some();
        hello.sender.member && (own.is_none() || is_probe_of_held_node)
    }

    /// Describes the last caller of another cluster than `own`, unless that call is long ago.
    pub(super) fn caller(&self, own: Option<ClusterId>) -> Option<String> {
        let call = self.last.borrow();
        let call = call.as_ref().filter(|it| it.at.elapsed() < HOLD_FOR && Some(it.cluster) != own);
        call.map(|it| it.caller.0.clone())
    }

    /// Decides before a turn whether the router holds back requests.
    pub fn update_hold(&self, group: &Group, inbox: &Inbox) -> Option<Hold> {
        let for_members = self.due_hold(group);
        let for_shards = self.shards.update(group, inbox, self.listens_until.get());
        let hold =
            if for_shards == Some(Hold::Refuse) { for_shards } else { for_members.or(for_shards) };
        let before = self.hold.replace(hold);
        if hold == Some(Hold::Refuse)
            && before != hold
            && let Some(warning) = self.warning(group)
        {
            log::warn!("{}: {warning}", group.config().name);
        }
        hold
    }

    fn due_hold(&self, group: &Group) -> Option<Hold> {
        let is_unused = start::is_unused(group);
        if is_unused == Some(false) {
            return None;
        }
        let is_called = self.caller(group.config().cluster).is_some();
        let wait = Hold::WaitUntil(self.listens_until.get());
        if is_called {
            // A node that hasn't applied its log yet may have data, so it refuses nothing so far.
            return Some(if is_unused.is_some() { Hold::Refuse } else { wait });
        }
        self.is_listening().then_some(wait)
    }

    /// The warning of a node that has a cluster, while another one calls. `cachecli status`
    /// recognises it by its text up to the colon, which is the same as in earlier versions.
    pub(super) fn warning(&self, group: &Group) -> Option<String> {
        // A member comes first, because joining its cluster repairs this node without a loss.
        let Some(caller) = self.caller(Some(group.config().cluster?)) else {
            return self.shards.warning(group);
        };
        let prefix = if self.hold.get() == Some(Hold::Refuse) { "not serving: " } else { "" };
        Some(format!(
            "{prefix}{caller} calls this node, which belongs to another cluster: stop that one if \
             it was replaced, or else start this node with a new, empty data directory and that \
             address in --join"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Program;
    use crate::group::Peer;
    use crate::protocol::peer::LinkClass;
    use crate::raft::NodeId;

    fn hello_of_member(cluster: u128, to: Option<NodeId>) -> Hello {
        let sender = Peer {
            node: NodeId(2),
            cluster: Some(ClusterId(cluster)),
            name: "b".to_owned(),
            client_address: "b:1".to_owned(),
            rebuild: false,
            member: true,
            program: Program::current(),
            run: Default::default(),
            machine_limit_bytes: None,
            read_replica: false,
        };
        Hello { class: LinkClass::Urgent, sender, peer_address: "b:2".to_owned(), to }
    }

    #[test]
    fn a_link_is_always_a_call_and_a_probe_only_until_the_node_serves() {
        let (own, link) = (Some(ClusterId(1)), Some(NodeId(7)));
        let listens = Some(Hold::WaitUntil(Time::MAX));
        for (cluster, to, intent, hold, is_call) in [
            (5, link, Intent::Link, None, true),
            (5, None, Intent::Link, listens, true),
            (5, None, Intent::Link, Some(Hold::Refuse), true),
            (5, None, Intent::Link, None, false),
            (5, None, Intent::Ask, listens, false),
            (5, link, Intent::Tunnel, listens, false),
            (1, link, Intent::Link, listens, false),
        ] {
            let calls = Calls { hold: Cell::new(hold), ..Calls::default() };
            calls.note(&hello_of_member(cluster, to), intent, [127, 0, 0, 1].into(), own);
            assert_eq!(calls.caller(own).is_some(), is_call, "{to:?} {intent:?} {hold:?}");
        }
    }
}
