//! Routes a client's request: to one shard, through a task, or to an error.

use std::collections::BTreeSet;

use super::compound::{common, import, preparations, split, subscriptions, whole};
use super::errors::{ShardResult, refused, unreachable, withheld};
use super::messages::{awaits_subscription, shard_to_await};
use super::net::Net;
use super::task::{Target, Task, TaskContext, run_call};
use crate::acl::{AuthContext, Calls};
use crate::commands;
use crate::fsm::entries::import_step::step_of;
use crate::fsm::sharding::moves::slot_at;
use crate::raft::Time;
use crate::replica::group::requests::listings::is_listing;
use crate::replica::group::requests::pending::PendingRequest;
use crate::request::call::pubsub::{Changes, changes_of};
use crate::request::shards::moved::{Moved, cluster_address};
use crate::request::shards::{CROSSSLOT, Place, SLOTS, ShardId};
use crate::request::{Batch, Call, Command, Consistency, Reply, Request, SecurityChange};
use crate::types::hidden::scripts::NewSource;
use crate::types::{Pinned, Route};

/// A session, and the shards that know of it.
#[derive(Debug, Default)]
pub struct KnownSession {
    pub id: u64,
    pub shards: BTreeSet<ShardId>,
}

/// What the way of a request depends on, besides the map.
#[derive(Debug, Default)]
pub struct Client {
    /// Whether it speaks Redis Cluster.
    pub knows_slots: bool,
    /// The session of its last stamped write.
    pub session: KnownSession,
    /// Whether each `$` in its blocking XREAD was replaced by the last id of its stream.
    pub has_stream_ids: bool,
}

/// The result of a task.
pub enum Finish {
    /// The reply for the client.
    Reply(Reply),
    /// The request has to be routed again.
    Again,
    /// The request has to be routed again, now that `shard` knows `session`.
    Introduced { session: u64, shard: ShardId },
    /// This XREAD, which has an id for each `$`, has to be routed in place of the request.
    WithStreamIds(Call),
}

/// The next step of a request.
pub enum Way {
    /// It goes to this shard, which is where its target is now.
    To(ShardId, Target),
    /// It needs a task, which this function starts.
    Task(Box<dyn FnOnce(TaskContext) -> Task<ShardResult<Finish>>>),
    /// It has to wait for the end of a move.
    Held,
    /// Its slot is in a move that waits for a shard which is down.
    Stuck,
    /// It has to wait for a subscription, but only until this time.
    After(Time),
    /// It gets this error.
    Refused(Reply),
    /// It needs data, but this node's cluster is no shard of its map.
    Unlisted,
}

impl Way {
    fn to_shard(shard: ShardId) -> Self {
        Self::To(shard, Target::Shard(shard))
    }

    fn task(work: impl AsyncFnOnce(&TaskContext) -> ShardResult<Finish> + 'static) -> Self {
        Self::Task(Box::new(|cx| Box::pin(async move { work(&cx).await })))
    }

    /// The way of a task that makes the reply.
    fn reply_by(work: impl AsyncFnOnce(&TaskContext) -> ShardResult + 'static) -> Self {
        Self::task(async |cx| work(cx).await.map(Finish::Reply))
    }
}

impl Client {
    /// Decides where a request goes: to a shard, through a task, or to an error.
    pub fn way(&self, net: &Net, pending: &PendingRequest) -> Way {
        let PendingRequest { ticket, request, auth, .. } = pending;
        let own = Way::to_shard(net.own.id);
        if !net.own.is_sharded {
            return own;
        }
        if let Request::Run { batch, consistency, .. } = request
            && self.counts_own_keys(batch, *consistency, auth)
        {
            return own;
        }
        if !net.is_listed() {
            return self.way_while_unlisted(net, request);
        }

        match request {
            Request::Run { batch, .. } => self.way_of_batch(net, pending, batch),
            Request::OpenSession => Way::to_shard(net.shard_state().first),
            Request::Secure(SecurityChange::NewNodeKey) => own,
            Request::Secure(SecurityChange::RequireTls(false)) => {
                let request = request.clone();
                Way::reply_by(async |cx| common::allow_plain(cx, request).await)
            }
            Request::Secure(_) => {
                let request = request.clone();
                let allows_reload = false;
                Way::reply_by(async move |cx| common::change(cx, request, allows_reload).await)
            }
            Request::Usage(key) => self.way_to(net, Place::of_key(key.db, &key.name)),
            // WAIT goes to the shard of the client's last write.
            Request::AwaitDurable { .. } => match net.written.get(&ticket.connection) {
                Some(&shard) if net.shard_state().map.get(shard).is_some() => Way::to_shard(shard),
                _ => own,
            },
            _ => own,
        }
    }

    /// Whether a batch only counts the keys of this shard, as INFO and `/ready` do.
    fn counts_own_keys(&self, batch: &Batch, consistency: Consistency, auth: &AuthContext) -> bool {
        let counts = |command: &Command| {
            matches!(command, Command::Count { .. } | Command::CountExpiring { .. })
        };
        if !batch.guards.is_empty() || !batch.commands.iter().all(counts) {
            return false;
        }
        if self.knows_slots || batch.commands.is_empty() {
            return true;
        }

        match auth.calls {
            Calls::One(_) => route_of(auth) != Route::Count,
            Calls::Many(_) => false,
            _ => consistency == Consistency::Stale && batch.commands[0].database() == Some(0),
        }
    }

    fn way_while_unlisted(&self, net: &Net, request: &Request) -> Way {
        let was_removed =
            net.shard_state().id == net.own.id && net.shard_state().marks.doubt.is_none();
        match request {
            // A removed shard redirects by its last map, because some clients give up at CLUSTERDOWN.
            Request::Run { batch, .. } if self.knows_slots && was_removed => {
                match self.way_to(net, Place::of(batch)) {
                    moved @ Way::Refused(_) => moved,
                    _ => Way::Unlisted,
                }
            }
            Request::Run { .. } | Request::OpenSession => Way::Unlisted,
            _ => Way::to_shard(net.own.id),
        }
    }

    fn way_to(&self, net: &Net, place: Place) -> Way {
        let slot = match place {
            Place::Slot(slot) => slot,
            Place::Anywhere | Place::First => return Way::to_shard(net.shard_state().first),
            Place::Several => return Way::Refused(refused(CROSSSLOT)),
        };

        let Some(owner) = net.owner(slot) else {
            return if net.is_move_stuck() { Way::Stuck } else { Way::Held };
        };
        if net.is_withheld(owner, slot) {
            return Way::Refused(withheld());
        }

        if self.knows_slots
            && owner != net.own.id
            && let Some(moved) = redirection(net, owner, slot)
        {
            return Way::Refused(moved);
        }
        Way::To(owner, Target::Slot(slot))
    }

    /// Routes a batch. Imports, subscriptions and the settings of notifications have their own
    /// ways. Any other batch goes by the slots of its keys.
    fn way_of_batch(&self, net: &Net, pending: &PendingRequest, batch: &Batch) -> Way {
        let PendingRequest { ticket, request, auth, .. } = pending;
        // IMPORT STEP names the position that the import has had so far, and its new one.
        if let Some([old_position, _]) = batch.commands.first().and_then(step_of) {
            let batch = batch.clone();
            let old_position = old_position.to_vec().into();
            return Way::reply_by(async |cx| import::step(cx, batch, old_position).await);
        }
        if let Some(changes) = changes_of(request) {
            return self.way_of_subscriptions(net, ticket.connection, changes);
        }

        let route = route_of(auth);
        if route == Route::ImportState {
            return Way::reply_by(import::state);
        }
        if route == Route::OwnShard {
            let request = request.clone();
            return Way::reply_by(async |cx| common::configure_notifications(cx, request).await);
        }

        // A read may have to follow another connection's SUBSCRIBE. It waits for at most one
        // timeout, because by then that has either reached the first shard, or has failed.
        let waits_until = pending.arrived_at + net.timeout;
        if net.now < waits_until && awaits_subscription(net, pending, batch) {
            return Way::After(waits_until);
        }

        let place = Place::of(batch);
        if place == Place::Several {
            return self.way_of_several(net, request, batch, auth);
        }
        let suits_any_shard = matches!(route, Route::AnyShard | Route::FindScripts);
        let way = if suits_any_shard && net.is_down(net.shard_state().first) {
            Way::to_shard(net.own.id)
        } else {
            self.way_to(net, place)
        };

        let Way::To(shard, target) = way else { return way };
        if let Some(preparation) = self.preparation(net, pending, batch, shard, target) {
            return preparation;
        }
        if route == Route::FindScripts {
            let request = request.clone();
            return Way::reply_by(async move |cx| common::find_scripts(cx, request, shard).await);
        }
        self.way_of_common(net, request, batch, target).unwrap_or(way)
    }

    fn way_of_subscriptions(&self, net: &Net, connection_id: u64, changes: Changes) -> Way {
        let adds = changes.values().any(|&is_on| is_on);
        let receives_from_all = net.own.notifies_all_shards && !self.knows_slots;
        let parts = subscriptions::divide(net, connection_id, changes, receives_from_all);
        // Otherwise some shards would confirm, and the client could only be closed.
        if adds && parts.keys().any(|&shard| net.is_down(shard)) {
            return Way::Refused(unreachable());
        }

        let catches_up = adds && net.own.has_users && !parts.contains_key(&net.own.id);
        if parts.len() > 1 || catches_up {
            return Way::reply_by(async move |cx| {
                subscriptions::change(cx, parts, catches_up).await
            });
        }
        Way::to_shard(parts.into_keys().next().unwrap_or(net.own.id))
    }

    /// The task that has to run before a request can be sent to its shard, if there is one.
    fn preparation(
        &self,
        net: &Net,
        PendingRequest { ticket, request, auth, .. }: &PendingRequest,
        batch: &Batch,
        shard: ShardId,
        target: Target,
    ) -> Option<Way> {
        if let Some(introduction) = self.introduction(net, request, shard) {
            return Some(introduction);
        }

        // A batch that may publish must not overtake the client's messages from another shard.
        if let Some(earlier) = shard_to_await(net, ticket.connection, batch, shard) {
            return Some(Way::task(async move |cx| {
                // Whatever error the wait gives, the client's request hasn't been sent.
                preparations::await_messages(cx, earlier).await.or(Err(unreachable()))?;
                Ok(Finish::Again)
            }));
        }

        // A blocking XREAD first gets an id for each `$`, so that it misses no stream entry if its
        // slot moves.
        if self.has_stream_ids {
            return None;
        }
        let (call, _) = auth.blocking_call(request)?;
        let query = run_call(call.last_ids(Pinned::BeforeAttempt)?);
        let call = call.clone();
        Some(Way::task(async move |cx| {
            preparations::pin_ids(cx, target, call, query).await.map(Finish::WithStreamIds)
        }))
    }

    /// The task that tells a shard of the session of a write, if that is still to be done.
    fn introduction(&self, net: &Net, request: &Request, shard: ShardId) -> Option<Way> {
        let Request::Run { session: Some(stamp), .. } = request else { return None };
        let session = stamp.session;
        let is_known = self.session.id == session && self.session.shards.contains(&shard);
        if is_known || shard == net.shard_state().first {
            return None;
        }

        Some(Way::task(async move |cx| {
            // The write itself hasn't been sent, whatever became of these requests.
            preparations::introduce(cx, session, shard).await.or(Err(unreachable()))?;
            Ok(Finish::Introduced { session, shard })
        }))
    }

    /// The task for a batch that changes the functions or the stored scripts, which all shards have.
    fn way_of_common(
        &self,
        net: &Net,
        request: &Request,
        batch: &Batch,
        target: Target,
    ) -> Option<Way> {
        if calls_of(batch).any(Call::changes_functions) {
            let request = request.clone();
            // A cluster client loads a library on every master, so the same source may come again.
            let allows_reload = self.knows_slots;
            return Some(Way::reply_by(async move |cx| {
                common::change(cx, request, allows_reload).await
            }));
        }

        let calls =
            Vec::from_iter(calls_of(batch).filter(|call| changes_scripts(net, call)).cloned());
        if calls.is_empty() {
            return None;
        }
        let request = request.clone();
        Some(Way::reply_by(async move |cx| {
            common::spread_scripts(cx, request, target, calls).await
        }))
    }

    /// The way of a batch that needs more than one slot.
    fn way_of_several(
        &self,
        net: &Net,
        request: &Request,
        batch: &Batch,
        auth: &AuthContext,
    ) -> Way {
        let cross_slot = Way::Refused(refused(CROSSSLOT));
        if !batch.guards.is_empty() {
            return cross_slot;
        }

        let is_transaction = matches!(auth.calls, Calls::Many(_));
        match batch.commands[..] {
            [_] if is_listing(batch, auth) => return self.way_of_listing(request.clone()),
            [Command::RandomKey { seed, .. }] if !is_transaction => {
                return self.way_of_random_key(request.clone(), seed);
            }
            [Command::Scan { cursor, .. } | Command::ScanKind { cursor, .. }]
                if !is_transaction =>
            {
                return self.way_of_scan(request.clone(), cursor);
            }
            [Command::Count { .. } | Command::CountExpiring { .. } | Command::Clear { .. }] => {
                return self.way_of_count_or_flush(net, request, batch);
            }
            _ => {}
        }

        // One stamp can't cover several parts.
        let is_stamped =
            matches!(request, Request::Run { session: Some(_), .. }) && batch.is_write();
        if route_of(auth) != Route::Split || is_stamped || self.knows_slots {
            return cross_slot;
        }
        let batch = batch.clone();
        Way::reply_by(async |cx| split::run(cx, batch).await)
    }

    fn way_of_listing(&self, request: Request) -> Way {
        if self.knows_slots {
            return Way::reply_by(async |cx| whole::list_own(cx, request).await);
        }
        Way::reply_by(async |cx| whole::list(cx, request).await)
    }

    fn way_of_random_key(&self, request: Request, seed: u64) -> Way {
        if self.knows_slots {
            return Way::reply_by(async |cx| whole::scan_own(cx, request).await);
        }
        Way::reply_by(async move |cx| whole::random_key(cx, request, seed).await)
    }

    fn way_of_scan(&self, request: Request, cursor: u64) -> Way {
        if self.knows_slots || slot_at(cursor) >= SLOTS {
            return Way::reply_by(async |cx| whole::scan_own(cx, request).await);
        }
        Way::reply_by(async move |cx| whole::scan(cx, request, cursor).await)
    }

    fn way_of_count_or_flush(&self, net: &Net, request: &Request, batch: &Batch) -> Way {
        // Every shard with slots gets the request, so each has to know its session first.
        for shard in net.shard_state().map.shards.iter().filter(|shard| !shard.slots.is_empty()) {
            if let Some(introduction) = self.introduction(net, request, shard.id) {
                return introduction;
            }
        }

        let request = request.clone();
        let is_flush = batch.is_write();
        Way::reply_by(async move |cx| whole::count_or_flush(cx, request, is_flush).await)
    }
}

/// The route in the row of the one command of Redis that a client has called. A transaction, and a
/// request of another protocol, go by their keys.
fn route_of(auth: &AuthContext) -> Route {
    let Calls::One(command) = auth.calls else { return Route::ByKeys };
    commands::facts_of(command).map_or(Route::ByKeys, |facts| facts.route)
}

fn calls_of(batch: &Batch) -> impl Iterator<Item = &Call> {
    batch.commands.iter().filter_map(|command| match command {
        Command::Call(call) => Some(call),
        _ => None,
    })
}

/// Whether the other shards have to repeat what a call does to the stored scripts.
fn changes_scripts(net: &Net, call: &Call) -> bool {
    match NewSource::of(call) {
        Some(source) => source.is_loaded || !net.scripts.contains(&source.digest()),
        None => call.definition().route == Route::FlushScripts,
    }
}

/// The error that sends a client of Redis Cluster to the owner of a slot, if that has a port for it.
fn redirection(net: &Net, owner: ShardId, slot: usize) -> Option<Reply> {
    let node = net.shard_state().map.get(owner)?.nodes.iter().find(|node| node.cluster_port > 0)?;
    let address = &cluster_address(&node.client_address, node.cluster_port);
    Some(Moved { slot, address }.reply())
}
