//! Finds the way of a client's request.

use std::collections::BTreeSet;

use super::net::{Net, unreachable};
use super::task::{Cx, Outcome, Task, refused};
use super::{compound, import};
use crate::acl::{Calls, Claim};
use crate::commands;
use crate::fsm::entries::import_step::step_of;
use crate::fsm::sharding::moves::slot_at;
use crate::group::requests::pending::PendingRequest;
use crate::request::call::pubsub::{Changes, Topic, changes_of, is_replicated};
use crate::request::sentinel::host_and_port;
use crate::request::shards::{CROSSSLOT, Place, SLOTS, ShardId};
use crate::request::{Batch, Call, Command, Consistency, Reply, Request, SecurityChange};
use crate::types::hidden::scripts::NewText;
use crate::types::{Pinned, Route};

/// What the way of a request depends on, besides the map.
#[derive(Debug, Default)]
pub struct Client {
    /// Whether it speaks Redis Cluster.
    pub knows_slots: bool,
    /// Its last session, and the shards that were told of it.
    pub session: (u64, BTreeSet<ShardId>),
    /// Whether the ids in its blocking command are resolved.
    pub has_ids: bool,
}

/// The result of a task.
pub enum Finish {
    /// The reply for the client.
    Reply(Reply),
    /// The request has to be routed again, now that this shard knows this session.
    Introduced(u64, ShardId),
    /// This call has to be routed in place of the request.
    Resolved(Call),
}

pub enum Way {
    /// The request goes to this shard, as the owner of the slot if there is one.
    To(ShardId, Option<usize>),
    /// It needs a task, which this function starts.
    Task(Box<dyn FnOnce(Cx) -> Task<Outcome<Finish>>>),
    /// It has to wait for the end of a move.
    Held,
    /// It gets this error.
    Refused(Reply),
    /// It needs data, but this node's cluster is no shard of its map.
    Unlisted,
}

fn task(work: impl AsyncFnOnce(&Cx) -> Outcome<Finish> + 'static) -> Way {
    Way::Task(Box::new(|cx| Box::pin(async move { work(&cx).await })))
}

/// The way of a task that gets a copy of something, and makes the reply.
fn reply_to<T: Clone + 'static>(
    it: &T,
    work: impl AsyncFnOnce(&Cx, T) -> Outcome + 'static,
) -> Way {
    let copy = it.clone();
    task(async |cx| work(cx, copy).await.map(Finish::Reply))
}

/// The route in the row of the one command of Redis that a client has called. A transaction, and a
/// request of another protocol, go by their keys.
fn route_of(claim: &Claim) -> Route {
    let Calls::One(command) = claim.calls else { return Route::ByKeys };
    commands::facts_of(command).map_or(Route::ByKeys, |facts| facts.route)
}

/// Whether the other shards have to repeat what a call does to the stored scripts.
fn changes_scripts(net: &Net, call: &Call) -> bool {
    match NewText::of(call) {
        Some(text) => text.is_loaded || !net.scripts.contains(&text.digest()),
        None => call.definition().route == Route::FlushScripts,
    }
}

/// Whether a topic concerns the node's own shard, as keyspace notifications do.
fn is_own(topic: &Topic) -> bool {
    let prefixes = ["__keyspace@", "__keyevent@", "__keyspace*", "__keyevent*", "__key*"];
    !is_replicated(topic) || prefixes.iter().any(|it| topic.1.starts_with(it.as_bytes()))
}

impl Client {
    pub fn way(
        &self,
        net: &Net,
        PendingRequest { ticket, request, claim, .. }: &PendingRequest,
    ) -> Way {
        let own = Way::To(net.own, None);
        match request {
            Request::Run { batch, consistency, .. }
                if self.asks_own(batch, *consistency, claim) =>
            {
                own
            }
            // A removed shard redirects by its last map, because some clients give up at CLUSTERDOWN.
            Request::Run { batch, .. }
                if self.knows_slots && net.standing.id == net.own && !net.is_listed() =>
            {
                match self.way_to(net, Place::of(batch)) {
                    moved @ Way::Refused(_) => moved,
                    _ => Way::Unlisted,
                }
            }
            Request::Run { .. } | Request::OpenSession if !net.is_listed() => Way::Unlisted,
            _ if !net.is_listed() => own,
            Request::Run { batch, .. } => self.way_of_batch(net, request, batch, claim),
            Request::OpenSession => Way::To(net.standing.first, None),
            Request::Secure(SecurityChange::NewNodeKey) => own,
            Request::Secure(_) => {
                reply_to(request, async |cx, it| compound::change_common(cx, it, false).await)
            }
            Request::Usage(key) => self.way_to(net, Place::of_key(key.db, &key.name)),
            Request::AwaitDurable { .. } => {
                let written = net
                    .written
                    .get(&ticket.connection)
                    .copied()
                    .filter(|&it| net.standing.map.get(it).is_some());
                Way::To(written.unwrap_or(net.own), None)
            }
            _ => own,
        }
    }

    /// Whether a batch only counts the keys of this shard, as INFO and `/ready` do.
    fn asks_own(&self, batch: &Batch, consistency: Consistency, claim: &Claim) -> bool {
        let counts = |it: &_| matches!(it, &Command::Count { .. } | &Command::CountExpiring { .. });
        batch.guards.is_empty()
            && batch.commands.iter().all(counts)
            && match claim.calls {
                _ if self.knows_slots || batch.commands.is_empty() => true,
                Calls::One(_) => route_of(claim) != Route::Count,
                Calls::Many(_) => false,
                _ => consistency == Consistency::Stale && batch.commands[0].database() == Some(0),
            }
    }

    fn way_to(&self, net: &Net, place: Place) -> Way {
        let slot = match place {
            Place::Slot(slot) => slot,
            Place::Anywhere | Place::First => return Way::To(net.standing.first, None),
            Place::Several => return Way::Refused(refused(CROSSSLOT)),
        };
        let Some(shard) = net.owner(slot) else { return Way::Held };
        if self.knows_slots
            && shard != net.own
            && let Some(owner) = net.standing.map.get(shard)
            && let Some(node) = owner.nodes.iter().find(|it| it.cluster_port > 0)
        {
            let host = host_and_port(&node.client_address).0;
            return Way::Refused(refused(format!("MOVED {slot} {host}:{}", node.cluster_port)));
        }
        Way::To(shard, Some(slot))
    }

    fn way_of_batch(&self, net: &Net, request: &Request, batch: &Batch, claim: &Claim) -> Way {
        let calls = batch.commands.iter().filter_map(|it| match it {
            Command::Call(call) => Some(call),
            _ => None,
        });
        if let Some([old, _]) = batch.commands.first().and_then(step_of) {
            let old = old.to_vec().into();
            return reply_to(batch, async |cx, it| import::step(cx, it, old).await);
        }
        match route_of(claim) {
            Route::ImportState => return reply_to(&(), async |cx, ()| import::state(cx).await),
            Route::OwnShard => return Way::To(net.own, None),
            _ => {}
        }
        if let Some(changes) = changes_of(request).filter(|_| !net.standing.is_first()) {
            return match changes.into_iter().partition::<Changes, _>(|it| is_own(&it.0)) {
                (_, others) if others.is_empty() => Way::To(net.own, None),
                (own, _) if own.is_empty() => Way::To(net.standing.first, None),
                both => reply_to(&both, async |cx, it| compound::subscribe(cx, it.0, it.1).await),
            };
        }
        let place = Place::of(batch);
        let (shard, slot) = match self.way_to(net, place) {
            _ if place == Place::Several => return self.way_of_several(net, request, batch, claim),
            Way::To(shard, slot) => (shard, slot),
            way => return way,
        };
        let scripts = calls.clone().filter(|call| changes_scripts(net, call));
        let scripts = Vec::from_iter(scripts.cloned());
        let changes_functions = |call: &Call| call.definition().route == Route::EveryShard;
        if let Some(way) = self.introduction(net, request, shard) {
            way
        } else if let Some((call, _)) = claim.blocking_call(request).filter(|_| !self.has_ids)
            && let Some(query) = call.last_ids(Pinned::BeforeAttempt)
        {
            let call = call.clone();
            task(async move |cx| {
                compound::resolve_ids(cx, slot, call, query).await.map(Finish::Resolved)
            })
        } else if calls.clone().any(changes_functions) {
            let knows_slots = self.knows_slots;
            reply_to(request, async move |cx, it| {
                compound::change_common(cx, it, knows_slots).await
            })
        } else if !scripts.is_empty() {
            reply_to(request, async move |cx, it| {
                compound::spread_scripts(cx, it, place, scripts).await
            })
        } else {
            Way::To(shard, slot)
        }
    }

    fn way_of_several(&self, net: &Net, request: &Request, batch: &Batch, claim: &Claim) -> Way {
        let is_stamped =
            matches!(request, Request::Run { session: Some(_), .. }) && batch.is_write();
        match (&batch.commands[..], &claim.calls) {
            _ if !batch.guards.is_empty() => Way::Refused(refused(CROSSSLOT)),
            (&[Command::Scan { cursor, .. } | Command::ScanKind { cursor, .. }], calls)
                if !matches!(calls, Calls::Many(_)) =>
            {
                match self.knows_slots || slot_at(cursor) >= SLOTS {
                    true => reply_to(request, compound::scan_own),
                    false => {
                        reply_to(request, async move |cx, it| compound::scan(cx, it, cursor).await)
                    }
                }
            }
            (
                [
                    command @ (Command::Count { .. }
                    | Command::CountExpiring { .. }
                    | Command::Clear { .. }),
                ],
                _,
            ) => {
                let mut owners = net.standing.map.shards.iter().filter(|it| it.slots.count() > 0);
                let is_write = command.is_write();
                owners.find_map(|it| self.introduction(net, request, it.id)).unwrap_or_else(|| {
                    reply_to(request, async move |cx, it| {
                        compound::everywhere(cx, it, is_write).await
                    })
                })
            }
            _ if route_of(claim) == Route::Split && !is_stamped && !self.knows_slots => {
                reply_to(batch, compound::split)
            }
            _ => Way::Refused(refused(CROSSSLOT)),
        }
    }

    /// The task that tells a shard of the session of a write, if that is still to be done.
    fn introduction(&self, net: &Net, request: &Request, shard: ShardId) -> Option<Way> {
        let Request::Run { session: Some(stamp), .. } = request else { return None };
        let id = stamp.session;
        let is_told = self.session.0 == id && self.session.1.contains(&shard);
        (!is_told && shard != net.standing.first).then(|| {
            task(async move |cx| {
                // The write itself hasn't been sent, whatever became of these requests.
                let told = compound::introduce(cx, id, shard).await.or(Err(unreachable()));
                told.map(|()| Finish::Introduced(id, shard))
            })
        })
    }
}
