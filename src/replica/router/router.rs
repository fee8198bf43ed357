//! The router itself: its parts, and what the server can ask between two turns.

use std::sync::Arc;

use super::blocking::fairness::WaiterOrder;
use super::blocking::waiters::Waiters;
use super::forwarding::forward::Forwarding;
use super::forwarding::relay::{Path, Pathfinder};
use super::health::readiness::{self, Monitor};
use super::health::sentinel::Sentinel;
use super::own_changes::OwnChanges;
use super::pubsub::subscribers::Subscribers;
use super::requests::bundles::Bundles;
use super::requests::hold::{self, Hold};
use super::requests::prefetch::Prefetch;
use super::requests::replies::Clients;
use super::requests::timeouts::Timeouts;
use super::tracking::watches::Watches;
use crate::acl::AuthContext;
use crate::raft::{ReadId, Time};
use crate::replica::group::requests::listings::is_listing;
use crate::replica::group::requests::pending::{linearizable_reads_of, reads_of};
use crate::replica::group::{DefragCursor, Group, Input, Now, PeerMessage, ReadPermit, WaitedRead};
use crate::replica::shards::{self, Shards};
use crate::request::client_list::ClientList;
use crate::request::directory::Directory;
use crate::request::shards::SLOTS;
use crate::request::{Availability, Batch, Counts, Health, Problem, Reply, Request, Status};

/// A node without its disk, its sockets and its clocks. See the [module](super).
pub struct Router {
    pub(super) group: Group,
    pub(super) clients: Clients,
    pub(super) forwarding: Forwarding,
    pub(super) pathfinder: Pathfinder,
    pub(super) timeouts: Timeouts,
    pub(super) sentinel: Sentinel,
    pub(super) inbox: Vec<Input>,
    /// The last [`Input::Waited`], until its read arrives.
    pub(super) waited: Option<WaitedRead>,
    pub(super) monitor: Monitor,
    pub(super) subscribers: Subscribers,
    pub(super) shards: Shards,
    pub(super) bundles: Bundles,
    pub(super) prefetch: Prefetch,
    pub(super) own_changes: OwnChanges,
    pub(super) hold: Option<Hold>,
    /// Whether protected mode refuses the clients of the cluster's other machines.
    is_protected: bool,
    /// See [`Input::HistorySince`].
    pub(super) history_since_ms: u64,
}

impl Router {
    /// Creates the router for a group.
    pub fn new(group: Group) -> Self {
        let seed = group.raft().seed();
        let waiters = Waiters::new(seed);
        let waiter_order = WaiterOrder::new(seed);
        Self {
            forwarding: Forwarding::new(seed),
            clients: Clients { waiters, waiter_order, ..Clients::default() },
            group,
            pathfinder: Pathfinder::default(),
            timeouts: Timeouts::default(),
            sentinel: Sentinel::default(),
            inbox: Vec::new(),
            waited: None,
            monitor: Monitor::default(),
            subscribers: Subscribers::default(),
            shards: Shards::default(),
            bundles: Bundles::default(),
            prefetch: Prefetch::default(),
            own_changes: OwnChanges::default(),
            hold: None,
            is_protected: false,
            history_since_ms: 0,
        }
    }

    /// The group, read-only.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Continues a pass of [`Group::defragment`]. Returns whether there is more to do.
    pub(crate) fn defragment(&mut self, cursor: &mut DefragCursor, budget_bytes: usize) -> bool {
        self.group.defragment(cursor, budget_bytes)
    }

    /// The counters since the start.
    pub fn counts(&self) -> Counts {
        let mut counts = self.group.counts(self.forwarding.total);
        self.shards.count(&mut counts);
        counts.history_since_ms = self.history_since_ms;
        counts.was_reached = self.monitor.was_reached;
        counts.is_unlisted = shards::unlisted(&self.group).is_some();
        if shards::awaits_relink(&self.group) {
            counts.slots_unavailable = SLOTS as u64;
        }

        let (waiters, blocking_keys) = self.clients.waiters.counts();
        let subscribers = self.subscribers.counts();
        let tracked = self.clients.trackers.counts();
        Counts { waiters, blocking_keys, subscribers, tracked, ..counts }
    }

    /// The part of the budget for buffers that the router has claimed for replies.
    pub fn claimed_bytes(&self) -> usize {
        self.clients.connections.totals.claimed_bytes
    }

    /// Whether clients should use this node.
    pub fn availability(&self, now: Time) -> Availability {
        if shards::unlisted(&self.group).is_some() {
            return Availability::Unlisted;
        }
        if self.is_protected {
            return Availability::Protected;
        }
        let usual = self.monitor.availability(&self.group, now);
        self.hold.map_or(usual, |hold| hold.availability(usual))
    }

    /// Sets whether protected mode keeps this node from being ready. It still serves requests, so that
    /// an operator can set a password.
    pub(crate) fn set_protected(&mut self, is_protected: bool) {
        self.is_protected = is_protected;
    }

    /// What this node knows about the other members.
    pub fn health(&self, now: Time) -> Health {
        self.monitor.health(&self.group, &self.clients.remote.peers, now)
    }

    /// Whether a stopping node has to keep its connections for now. Many clients of Redis Cluster
    /// would keep calling a closed port, so a leader first redirects them to its successor. Clients of
    /// Sentinel need a new master first.
    pub fn keeps_connections(&self, now: Time) -> bool {
        let redirects =
            !self.clients.cluster_clients.is_empty() && self.group.has_news_for_clients(now);
        redirects || self.sentinel.awaits_successor(&self.group, now)
    }

    /// The members, as all lists for clients show them.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.sentinel.directory
    }

    /// Takes the results of the server's checks of links, names, the certificate and an idle disk.
    pub fn set_checked(&mut self, problems: Vec<Problem>) {
        self.monitor.problems.checked = problems;
    }

    pub(super) fn status(&self, now: Now) -> Status {
        let mut status = self.group.status(now);
        let warning = readiness::warning(self.group.raft(), self.path(), &self.health(now.time));
        status.add_warnings(warning);
        status.add_warnings(self.shards.warnings(&self.group));
        let peers = &self.clients.remote.peers;
        status.add_warnings(self.monitor.warnings(&self.group, peers, now.time));
        status
    }

    /// The path on which requests reach the leader, if there is one.
    pub(super) fn path(&self) -> Option<Path> {
        self.pathfinder.path(self.group.raft())
    }

    /// Sends the named connections of this node to the other members, and keeps them for the CLIENT
    /// LIST of other shards.
    pub(super) fn share_own_clients(&mut self, list: Arc<ClientList>) {
        let raft = self.group.raft();
        for (node, _) in raft.membership().iter().filter(|&(node, _)| node != raft.id()) {
            self.clients.outbox.messages.push((node, PeerMessage::Clients(Arc::clone(&list))));
        }
        self.shards.hold_clients(raft.id(), list);
    }

    /// Sets or ends the hold. A turn has to follow, which answers or dispatches the requests that
    /// have waited.
    pub(crate) fn set_hold(&mut self, hold: Option<Hold>) {
        self.hold = hold;
        if hold == Some(Hold::Refuse) {
            self.clients.refuse_waiting(&self.group, |_| true, &hold::refusal());
        }
    }

    /// Replies to a read that has arrived, if it need not wait for a turn. No earlier request of
    /// its connection may be queued for a turn. [`ReadPermit`] says which requests may share a `permit`.
    pub fn try_serve_read(
        &mut self,
        permit: &mut ReadPermit,
        connection: u64,
        request: &Request,
        auth: &AuthContext,
        read_clock: impl FnOnce() -> Now,
    ) -> Option<Reply> {
        let batch = reads_of(request)?;
        if auth.blocking_call(request).is_some() {
            return None;
        }

        match *permit {
            ReadPermit::NotChecked => *permit = self.group.read_permit(read_clock(), None),
            ReadPermit::After(id) => *permit = self.group.read_permit(read_clock(), Some(id)),
            ReadPermit::NeedsReadIndex | ReadPermit::Denied | ReadPermit::Granted(_) => {}
        }
        let ReadPermit::Granted(view) = *permit else { return None };

        if self.read_needs_turn(connection, request, batch, auth) {
            return None;
        }
        let totals = &mut self.clients.connections.totals;
        let claim = |bytes| totals.count_unclaimed(bytes);
        self.group.try_serve_read(view, batch, auth, claim)
    }

    /// Requests a read index for a read, and for all that its connection has sent so far. The caller
    /// keeps them, and [serves](Self::try_serve_read) them once the group has confirmed that id. A turn
    /// has to follow. `None` means that the read has to take a turn anyway.
    pub fn request_read_index(
        &mut self,
        connection: u64,
        request: &Request,
        auth: &AuthContext,
    ) -> Option<ReadId> {
        let batch = linearizable_reads_of(request)?;
        // No read index arrives by way of a relay.
        let has_direct_path = self.path().is_some_and(|path| path.relay.is_none());
        if !has_direct_path || self.read_needs_turn(connection, request, batch, auth) {
            return None;
        }
        // A later read of the connection may name the key of that write, and needs a later read index.
        if self.clients.indeterminate.has_unknown() {
            return None;
        }
        self.group.can_get_read_index().then(|| self.group.read_index())
    }

    /// Whether a turn would make a read wait, redirect it, or have to note it.
    #[inline]
    fn read_needs_turn(
        &self,
        connection: u64,
        request: &Request,
        batch: &Batch,
        auth: &AuthContext,
    ) -> bool {
        let Clients { connections, indeterminate, cluster_clients, .. } = &self.clients;
        let applied = self.group.applied();
        connections.get(connection).is_some_and(|queue| queue.is_busy() || !queue.is_idle(applied))
            || self.hold.is_some()
            || indeterminate.holds_back(request)
            || Watches::concern(auth, batch)
            || is_listing(batch, auth)
            || cluster_clients.may_redirect(self.group.raft(), connections.now, connection, auth)
            || !self.shards.lets_pass(connection, batch)
    }

    /// Whether this node is sure, without asking another, that it has applied all committed entries.
    pub fn has_read_lease(&self, now: Now) -> bool {
        matches!(self.group.read_permit(now, None), ReadPermit::Granted(_))
    }
}
