//! The rules of the cluster port within one shard: MOVED to the leader, and reads after READONLY.
//!
//! Most clients of Redis Cluster learn of a new master only from MOVED. If a follower forwarded
//! their commands, they would stay with a former leader, and fail once that is stopped. So a
//! follower redirects a command with a key, as long as it receives heartbeats from a leader that
//! has a cluster port. Otherwise it serves the command as at the usual port, so an election causes
//! only a pause.
//!
//! In a pipeline, the error of a node without a leader is BUSY, after which these clients stay. So a node
//! that has long had no leader redirects to a [stand-in](crate::replica::router::health::sentinel).
//!
//! A client repeats a command after MOVED. Therefore only a request in the queue of its connection is
//! redirected, which has had no effect, and only after the writes before it have ended. The requests
//! behind it meet a [fence](crate::replica::group::requests::fence).
//!
//! Clients send READONLY by themselves in order to read from a replica, so their users haven't asked
//! for stale data. Here it only exempts reads from MOVED. They stay linearizable, so a node that is
//! cut off can't serve them, and redirects them too.

use std::time::Duration;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use crate::acl::{AuthContext, Calls};
use crate::raft::{NodeId, Raft, Time};
use crate::replica::group::Group;
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::router::forwarding::relay::Path;
use crate::request::shards::moved::{cluster_address, first_slot};
use crate::request::{Category, Request};

/// After a MOVED, a connection is redirected for this long even if the leader is lost. Otherwise the
/// requests that are on their way from the client would overtake the redirected one.
const REDIRECTION_SPAN: Duration = Duration::from_millis(50);

/// The address to which a connection was last redirected, and the time until which that holds.
#[derive(Debug)]
pub struct Redirection {
    pub address: String,
    pub until: Time,
}

/// The connections at the cluster port.
#[derive(Debug, Default)]
pub struct ClusterClients(HashMap<u64, Option<Redirection>, FixedState>);

impl ClusterClients {
    pub fn add(&mut self, connection: u64) {
        self.0.insert(connection, None);
    }

    pub fn close(&mut self, connection: u64) {
        self.0.remove(&connection);
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub fn has(&self, connection: u64) -> bool {
        !self.is_empty() && self.0.contains_key(&connection)
    }

    /// Notes that a connection is redirected to the leader.
    pub fn note_redirection(&mut self, now: Time, connection: u64, address: String) {
        self.0.insert(connection, Some(Redirection { address, until: now + REDIRECTION_SPAN }));
    }

    /// Whether a read of this connection might be answered with MOVED.
    #[inline]
    pub fn may_redirect(
        &self,
        raft: &Raft,
        now: Time,
        connection: u64,
        auth: &AuthContext,
    ) -> bool {
        if !self.has(connection) {
            return false;
        }
        let serves_reads = auth.follows_readonly || raft.leader() == Some(raft.id());
        !serves_reads || self.redirection_at(now, connection).is_some()
    }

    /// The last redirection of a connection, if that still held at this time.
    pub fn redirection_at(&self, at: Time, connection: u64) -> Option<&Redirection> {
        self.0.get(&connection)?.as_ref().filter(|last| at < last.until)
    }
}

/// The leader, if that is another node from which this one has just received a message.
pub fn live_leader(raft: &Raft, now: Time, path: Option<Path>) -> Option<NodeId> {
    // If this node needs a relay, its clients may not reach the leader either.
    let Some(Path { leader, relay: None, .. }) = path else { return None };
    (leader != raft.id() && raft.hears_leader(now)).then_some(leader)
}

/// The address of a member's cluster port, if it has one.
pub fn address_of(group: &Group, node: NodeId) -> Option<String> {
    let member = group.raft().membership().get(node)?;
    let port = group.fsm().cluster_port(node.0);
    (port > 0).then(|| cluster_address(&member.client_address, port))
}

/// The slot that a MOVED names for a request; `None` if any node serves the request.
pub fn slot_to_redirect(pending: &PendingRequest, is_cut_off: bool) -> Option<usize> {
    let PendingRequest { request, auth, .. } = pending;
    let Request::Run { batch, .. } = request else { return None };

    // This node has served the WATCH. A client that repeated only the transaction at another node
    // would lose that protection.
    if !batch.guards.is_empty() {
        return None;
    }

    // rueidis fills its cache with transactions that only read, and doesn't follow a MOVED in reply
    // to EXEC.
    let serves_reads =
        (auth.follows_readonly && !is_cut_off) || matches!(auth.calls, Calls::Many(_));
    // A read of very many keys counts as a write, because it goes through the log.
    if serves_reads && (is_declared_read(&auth.calls) || batch.only_reads()) {
        return None;
    }
    first_slot(batch)
}

fn is_declared_read(calls: &Calls) -> bool {
    matches!(calls, Calls::One(command) if command.is_in(Category::Read))
}
