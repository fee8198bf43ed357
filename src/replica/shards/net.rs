//! Sends requests to any shard, and wakes the connections that wait for something.
//!
//! A *connection* here belongs to a client or to a task of this node: each task has a connection id
//! of its own. The requests of a connection to one shard keep their order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::client_answers::ClientAnswers;
use super::client_lists::ClientLists;
use super::errors::{is_undecided, unknown};
use super::health::Probes;
use super::lingering::LingeringTunnels;
use super::link::{Link, Traffic};
use super::pulse::Pulse;
use super::script_sources::may_publish;
use crate::acl::{AuthContext, Calls};
use crate::raft::Index;
use crate::raft::Time;
use crate::replica::group::requests::pending::is_logged_write;
use crate::replica::group::{Group, Input, SharedPush, Ticket, Tunnel};
use crate::request::directory::Directory;
use crate::request::shards::{Health, ShardId, ShardState, WitnessView};
use crate::request::{Reply, Request};
use crate::types::Unblock;
use crate::types::hidden::sources::ScriptSources;
use crate::util::format::Format;

/// The pause before a request that had no effect is sent again.
pub const RETRY_AFTER: Duration = Duration::from_millis(5);

/// The pause after all nodes of a shard were tried, and the same if the shard is known to be down.
const REDIAL_AFTER: Duration = Duration::from_millis(100);
const REDIAL_DOWN_AFTER: Duration = Duration::from_millis(400);

/// A function that reads the group for a task.
pub type Look = Box<dyn FnOnce(&Group)>;

/// A request that waits until its client has taken the replies before it.
#[derive(Debug, Clone, Copy)]
pub struct Paused {
    /// The shard that has paused it.
    pub shard: ShardId,
    pub ticket: Ticket,
}

/// What this node's group was like when this layer last looked.
#[derive(Debug, Default)]
pub struct OwnShard {
    /// The id of its cluster.
    pub id: ShardId,
    /// Its last applied shard state.
    pub shard_state: Arc<ShardState>,
    /// Whether keys are divided by their slots.
    pub is_sharded: bool,
    /// Whether the users were ever changed.
    pub has_users: bool,
    /// The value of `notify-all-shards`.
    pub notifies_all_shards: bool,
    pub script_sources: ScriptSources,
    pub directory: Arc<Directory>,
    /// Whether the node has caught up.
    pub is_ready: bool,
    /// Whether the node reaches a leader.
    pub has_leader: bool,
    /// Whether its requests reach one, maybe through another member.
    pub has_path: bool,
    /// The node's estimate of log time.
    pub log_time_ms: u64,
}

/// The state that connections and tasks share.
#[derive(Default)]
pub struct Net {
    pub now: Time,
    /// The request timeout.
    pub timeout: Duration,
    pub own: OwnShard,
    links: BTreeMap<ShardId, Link>,
    lingering: LingeringTunnels,
    pub probes: BTreeMap<ShardId, Probes>,
    /// The other shards' views of this shard that aren't examined yet, by the shard that sent each.
    pub shard_views: BTreeMap<ShardId, WitnessView>,
    pub client_lists: ClientLists,
    pub client_answers: ClientAnswers,
    last_number: u64,

    /// The inputs for this node's router.
    pub local: Vec<Input>,
    /// The events for tunnels, and the replies for connections, wherever they come from.
    pub traffic: Traffic,
    pub pushes: Vec<SharedPush>,
    pub paused: Vec<Paused>,
    /// The replies that tasks wait for.
    pub mail: BTreeMap<Ticket, Option<Reply>>,

    /// The connections that wait for a time, for any change, and for a look at the group.
    timers: BTreeSet<(Time, u64)>,
    watchers: BTreeSet<u64>,
    pub looks: Vec<(u64, Look)>,
    /// The highest index that the leader of this node's shard had applied when it replied to this node.
    pub leader_applied: Index,
    /// The connections that can proceed.
    pub woken: BTreeSet<u64>,

    /// The clients that may still have a request in the router which hasn't passed this layer.
    pub unrouted: BTreeSet<u64>,
    /// The shard of the last write of each client.
    pub written: BTreeMap<u64, ShardId>,
    /// The shard of the last request of each client that may have sent a message.
    pub published: BTreeMap<u64, ShardId>,
    /// The SUBSCRIBEs on their way to the first shard, by their channels, with their times of arrival.
    pub subscribing: BTreeMap<Bytes, BTreeMap<Ticket, Time>>,
    /// The digests of the scripts that this node has stored in all shards.
    pub scripts: BTreeSet<String>,
}

impl Net {
    /// Returns a number for a request, a connection or a tunnel.
    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        Ticket::FIRST_OF_SHARDS + self.last_number
    }

    pub fn shard_state(&self) -> &ShardState {
        &self.own.shard_state
    }

    /// Whether this node's cluster is a shard of its map. A restored one isn't.
    pub fn is_listed(&self) -> bool {
        self.shard_state().id == self.own.id && self.shard_state().is_listed()
    }

    /// The shard that serves a slot, unless the slot is moving.
    pub fn owner(&self, slot: usize) -> Option<ShardId> {
        let map = &self.shard_state().map;
        if map.moving.as_ref().is_some_and(|moving| moving.slots.has(slot)) {
            return None;
        }
        map.owner(slot).map(|shard| shard.id)
    }

    /// Whether another shard has stopped answering the probes. The router answers for this one.
    pub fn is_down(&self, shard: ShardId) -> bool {
        shard != self.own.id && self.probes.get(&shard).is_some_and(Probes::is_down)
    }

    /// Whether the present move waits for a shard that is down: its source, its target, or the first
    /// shard, which decides it. Requests for its slots would then wait for their whole timeout.
    pub fn is_move_stuck(&self) -> bool {
        let map = &self.shard_state().map;
        let Some(moving) = &map.moving else { return false };
        [moving.source, moving.target, map.first()].into_iter().any(|shard| self.is_down(shard))
    }

    /// Whether any shard has reported that it is fenced, because it was rolled back.
    pub fn is_any_fenced(&self) -> bool {
        let mut surveys = self.probes.values().filter_map(|probes| probes.survey.as_ref());
        surveys.any(|survey| survey.is_in_doubt)
    }

    /// Whether the owner of a slot has said that it won't serve it before `relink`.
    pub fn is_withheld(&self, owner: ShardId, slot: usize) -> bool {
        if owner == self.own.id {
            return self.shard_state().marks.doubt.is_some() && !self.shard_state().serves(slot);
        }
        let survey = self.probes.get(&owner).and_then(|probes| probes.survey.as_ref());
        survey.is_some_and(|survey| survey.withheld.has(slot))
    }

    /// What the probes have found about the shards of the map.
    pub fn health(&self) -> Vec<Health> {
        // A shard that was replaced probes none.
        if self.shard_state().marks.doubt.as_ref().is_some_and(|doubt| doubt.is_dismissed) {
            return vec![Health { shard: self.own.id, is_down: true, ..Health::default() }];
        }

        let health = |(&shard, probes): (&ShardId, &Probes)| Health {
            shard,
            is_down: probes.is_down(),
            has_tls: shard == self.own.id || self.links.get(&shard).is_some_and(Link::has_tls),
            survey: probes.survey.clone(),
        };
        self.probes.iter().map(health).collect()
    }

    /// Wakes the connections that wait for any change.
    pub fn notify(&mut self) {
        self.woken.append(&mut self.watchers);
    }

    /// Wakes a connection at this time.
    pub fn wake_at_time(&mut self, connection_id: u64, at: Time) {
        self.timers.insert((at, connection_id));
    }

    /// Wakes a connection after the next change, or at this time.
    pub fn watch(&mut self, connection_id: u64, until: Time) {
        self.watchers.insert(connection_id);
        self.wake_at_time(connection_id, until);
    }

    /// The connections that will be woken at some time.
    pub fn timed_connections(&self) -> impl Iterator<Item = u64> {
        self.timers.iter().map(|&(_, connection_id)| connection_id)
    }

    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.values()
    }

    pub fn link(&self, shard: ShardId) -> Option<&Link> {
        self.links.get(&shard)
    }

    pub fn link_mut(&mut self, shard: ShardId) -> Option<&mut Link> {
        self.links.get_mut(&shard)
    }

    /// The format that a shard had when it last answered a probe. It may be higher by now.
    pub fn format_of(&self, shard: ShardId) -> Option<Format> {
        Some(self.probes.get(&shard)?.survey.as_ref()?.format)
    }

    /// Whether a shard has ever answered a probe of this node.
    pub fn has_answered(&self, shard: ShardId) -> bool {
        self.probes.get(&shard).is_some_and(|probes| probes.survey.is_some())
    }

    /// Marks the keys of a request as indeterminate, if the shard's reply leaves its outcome open.
    pub fn track_undecided_write(&mut self, shard: ShardId, request: &Request, reply: &Reply) {
        if is_undecided(reply)
            && let Request::Run { batch, .. } = request
            && let Some(link) = self.links.get_mut(&shard)
        {
            link.dedup_tables.indeterminate.add_keys(batch);
        }
    }

    /// Returns the tables to seal, if this node has to open a new deduplication table in a shard.
    pub fn due_renewal(&self, shard: ShardId) -> Option<Vec<u64>> {
        if !self.has_answered(shard) {
            return None;
        }
        self.links.get(&shard)?.dedup_tables.due_renewal(self.now)
    }

    /// Whether a request can be sent to a shard now. If there is no tunnel, this opens one.
    pub fn can_send(&mut self, shard: ShardId, request: &Request) -> bool {
        if shard == self.own.id {
            return true;
        }

        let Some(listed) = self.own.shard_state.map.get(shard) else { return false };
        let link = self.links.entry(shard).or_default();
        if link.may_dial() {
            self.last_number += 1;
            let is_down = self.probes.get(&shard).is_some_and(Probes::is_down);
            let pause = if is_down { REDIAL_DOWN_AFTER } else { REDIAL_AFTER };
            let pulse = Pulse::starting(self.now, self.timeout);
            link.dial(listed, self.last_number, pulse, pause, &mut self.traffic);
        }
        link.takes(request)
    }

    /// Whether a write has to wait for a deduplication table. If it were sent without one, nothing
    /// could settle its outcome after its tunnel has broken.
    pub fn awaits_write_id(&self, shard: ShardId, request: &Request, auth: &AuthContext) -> bool {
        let Some(link) = self.links.get(&shard) else { return false };
        link.dedup_tables.awaits_renewal() && Link::needs_table(request, auth)
    }

    /// Sends a request after [`Self::can_send`]. Its reply will have the returned ticket.
    pub fn send(
        &mut self,
        connection_id: u64,
        to: ShardId,
        request: Request,
        auth: AuthContext,
    ) -> Ticket {
        let ticket = Ticket { connection: connection_id, number: self.next_number() };
        if is_logged_write(&request) && auth.calls != Calls::Exempt {
            self.written.insert(connection_id, to);
        }
        if let Request::Run { batch, .. } = &request
            && self.own.is_sharded
            && may_publish(&self.own.script_sources, batch)
        {
            self.published.insert(connection_id, to);
        }

        match self.links.get_mut(&to) {
            Some(link) => link.send(ticket, request, auth, &mut self.traffic),
            None => self.local.push(Input::Request { ticket, request, auth }),
        }
        ticket
    }

    /// Ends the blocking command of a connection.
    pub fn unblock(&mut self, connection_id: u64, shard: ShardId, how: Unblock) {
        match self.links.get(&shard) {
            Some(link) => link.emit(Tunnel::Unblock(connection_id, how), &mut self.traffic),
            None => self.local.push(Input::Unblock(connection_id, how)),
        }
    }

    /// Lets a shard proceed with a request that it has paused.
    pub fn resume(&mut self, Paused { shard, ticket }: Paused) {
        match self.links.get(&shard) {
            // The tunnel of that request has closed since.
            Some(link) if !link.has_request(ticket) => {}
            Some(link) => link.emit(Tunnel::Resume(ticket), &mut self.traffic),
            None => self.local.push(Input::Resume(ticket)),
        }
    }

    /// Ends a connection in all shards.
    pub fn end(&mut self, connection_id: u64) {
        for link in self.links.values_mut() {
            link.end(connection_id, &mut self.traffic);
        }
        self.lingering.end(connection_id, &mut self.traffic);

        let ticket = |number| Ticket { connection: connection_id, number };
        self.mail.extract_if(ticket(0)..=ticket(u64::MAX), |_, _| true).for_each(drop);
        self.watchers.remove(&connection_id);
        self.client_answers.awaited.remove(&connection_id);
        self.written.remove(&connection_id);
        self.published.remove(&connection_id);
        self.local.push(Input::ConnectionClosed { connection: connection_id });
    }

    /// Closes a client as a router has asked, which then answers its task no more.
    pub fn disconnect(&mut self, connection_id: u64) {
        for &ticket in self.mail.keys().filter(|ticket| ticket.connection == connection_id) {
            self.traffic.replies.push((ticket, unknown()));
        }
        self.traffic.closed.push(connection_id);
    }

    /// Handles an event of a tunnel that this node has opened.
    pub fn on_tunnel(&mut self, tunnel: u64, event: Tunnel) {
        let mut links = self.links.iter_mut();
        let Some((&shard, link)) = links.find(|(_, link)| link.has_tunnel(tunnel)) else {
            return self.lingering.on_tunnel(self.now, tunnel, event, &mut self.traffic);
        };
        link.note_life(self.now, &event);

        match event {
            Tunnel::Connected { has_tls } => link.on_connected(has_tls),
            Tunnel::Reads(format) => link.receiver_reads = format,
            Tunnel::Dismissed(view) if view.witness == shard => {
                self.shard_views.insert(shard, view);
            }
            Tunnel::Alive => {
                let has_become_ready = link.on_alive();
                if has_become_ready {
                    self.notify();
                }
            }
            Tunnel::Leaving => link.on_leaving(&mut self.traffic),
            Tunnel::Reply(ticket, reply) => link.on_reply(ticket, reply, &mut self.traffic),
            Tunnel::Push(push) => self.pushes.push(push),
            Tunnel::Paused(ticket) => self.paused.push(Paused { shard, ticket }),
            Tunnel::End(connection_id) => self.disconnect(connection_id),
            Tunnel::Closed => {
                link.on_closed(self.now + self.timeout, &mut self.traffic);
                self.notify();
            }
            _ => {}
        }
    }

    /// Does what is due at the present time.
    pub fn run_timers(&mut self) {
        let mut has_changed = false;
        for link in self.links.values_mut() {
            has_changed |= link.run_timers(self.now, self.timeout, &mut self.traffic);
        }
        self.lingering.run_timers(self.now, self.timeout, &mut self.traffic);
        if has_changed {
            self.notify();
        }

        let map = &self.own.shard_state.map;
        self.links.retain(|&shard, link| {
            link.is_open() || link.dedup_tables.has_lost_writes() || map.get(shard).is_some()
        });

        let due = self.timers.extract_if(..=(self.now, u64::MAX), |_| true);
        self.woken.extend(due.map(|(_, connection_id)| connection_id));
    }

    /// The time at which [`Self::run_timers`] has more to do.
    pub fn wake_at(&self) -> Option<Time> {
        let timer = self.timers.first().map(|&(at, _)| at);
        let of_links = self.links.values().filter_map(Link::wake_at);
        of_links.chain(self.lingering.wake_at()).chain(timer).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::shards::dedup::FIRST_DEDUP_TABLE;
    use crate::request::{Command, ErrorKind, Key};

    const SHARD: ShardId = 1;

    fn linked() -> Net {
        let mut net = Net::default();
        net.links.insert(SHARD, Link::default());
        net
    }

    fn write() -> Request {
        Request::run(Command::Delete(Key::new("k")))
    }

    fn waits(net: &Net, request: &Request) -> bool {
        net.awaits_write_id(SHARD, request, &AuthContext::default())
    }

    #[test]
    fn the_first_writes_wait_for_a_table() {
        let mut net = linked();
        assert!(waits(&net, &write()));
        assert!(!waits(&net, &Request::run(Command::Get(Key::new("k")))));

        net.link_mut(SHARD).unwrap().dedup_tables.renew(Time::ZERO, FIRST_DEDUP_TABLE, &[], &[]);
        assert!(!waits(&net, &write()));
    }

    #[test]
    fn a_write_gets_the_error_with_which_its_shard_has_refused_a_table() {
        let mut net = linked();
        let full = Reply::Error(ErrorKind::DiskFull, "full".to_owned());
        net.link_mut(SHARD).unwrap().dedup_tables.refusal = Some(full.clone());

        assert!(!waits(&net, &write()));
        let ticket = net.send(1, SHARD, write(), AuthContext::default());
        assert_eq!(net.traffic.replies, [(ticket, full)]);
    }
}
