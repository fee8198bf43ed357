//! The tasks that a node runs for itself and for its shard.
//!
//! | file | content |
//! |---|---|
//! | `reports` | the coordinator asks each shard how it is, and sends it what it lacks |
//! | `reachability` | the coordinator checks that a new shard and the others reach each other |
//! | `coordinator` | the coordinator keeps the map up to date, and evens out the slots |
//! | `probes` | every node asks each shard whether it serves, and checks its view of this shard |
//! | `upkeep` | deduplication tables, the outbox, and the node's port for cluster clients |

mod coordinator;
mod probes;
mod reachability;
mod reports;
mod upkeep;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use super::client_commands;
use super::net::Net;
use super::orders::{self, facts};
use super::task::{Principal, Task, TaskContext, poll};
use crate::acl::AuthContext;
use crate::replica::group::{Group, Ticket};
use crate::request::client_command::ClientCommand;
use crate::request::shards::{Order, ShardId, ShardState, Stage};
use reports::Reports;

/// The purpose of a task. Each has at most one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Coordinate,
    Watch(ShardId),
    Probe(ShardId),
    KeepDedupTables(ShardId),
    Examine(ShardId),
    FetchClients(ShardId),
    Relay,
    NamePort,
    Execute(Ticket),
    SendClientCommand(u64),
}

/// The tasks of this node.
#[derive(Default)]
pub struct BackgroundTasks {
    /// The tasks by their connection ids, and the connection id of each purpose.
    tasks: BTreeMap<u64, (Purpose, Task<()>)>,
    connection_ids: BTreeMap<Purpose, u64>,
    reports: Reports,
    /// The state of this shard, with its map, for which the probes were last assigned.
    probes_assigned_for: Option<Arc<ShardState>>,
    /// Whether the shard has stored this node's port for clients of Redis Cluster.
    has_named_port: bool,
}

impl BackgroundTasks {
    /// Whether there is a task, or one will have to start.
    pub fn are_any(&self) -> bool {
        !self.tasks.is_empty() || !self.has_named_port
    }

    /// Resumes the task with this connection id.
    pub fn wake(&mut self, net: &Rc<RefCell<Net>>, connection_id: u64) {
        let Some((purpose, task)) = self.tasks.get_mut(&connection_id) else { return };
        let purpose = *purpose;
        if poll(task).is_ready() {
            self.end(net, purpose);
        }
    }

    /// Starts a task, unless its purpose has one.
    fn start(
        &mut self,
        net: &Rc<RefCell<Net>>,
        purpose: Purpose,
        work: impl AsyncFnOnce(&TaskContext) + 'static,
    ) {
        if self.connection_ids.contains_key(&purpose) {
            return;
        }

        let connection_id = net.borrow_mut().next_number();
        let cx = TaskContext {
            shared: Rc::clone(net),
            connection_id,
            principal: Principal::Node,
            auth: AuthContext::OF_NODE,
            deadline: None,
        };
        self.tasks.insert(connection_id, (purpose, Box::pin(async move { work(&cx).await })));
        self.connection_ids.insert(purpose, connection_id);
        net.borrow_mut().woken.insert(connection_id);
    }

    fn end(&mut self, net: &Rc<RefCell<Net>>, purpose: Purpose) {
        if let Some(connection_id) = self.connection_ids.remove(&purpose) {
            self.tasks.remove(&connection_id);
            net.borrow_mut().end(connection_id);
        }
    }

    /// Ends the tasks of the purposes that `is_over` accepts.
    fn end_all(&mut self, net: &Rc<RefCell<Net>>, is_over: impl Fn(Purpose) -> bool) {
        let over = self.connection_ids.keys().copied().filter(|&purpose| is_over(purpose));
        for purpose in Vec::from_iter(over) {
            self.end(net, purpose);
        }
    }

    /// Starts to execute an order that isn't a change.
    pub fn execute(&mut self, net: &Rc<RefCell<Net>>, ticket: Ticket, order: Order) {
        self.start(net, Purpose::Execute(ticket), async move |cx| {
            let (Ok(reply) | Err(reply)) = orders::execute(cx, order).await;
            cx.net().traffic.replies.push((ticket, reply));
        });
    }

    /// Starts to send a command about clients to the other nodes. No client waits for their answers.
    pub fn send_client_command(&mut self, net: &Rc<RefCell<Net>>, command: ClientCommand) {
        let purpose = Purpose::SendClientCommand(net.borrow_mut().next_number());
        self.start(net, purpose, async |cx| drop(client_commands::send_to_all(cx, command).await));
    }

    /// Starts and ends the tasks that depend on the node's role and on the map. `is_ready` says that
    /// the node has caught up.
    pub fn assign(&mut self, net: &Rc<RefCell<Net>>, group: &Group, is_ready: bool) {
        if group.fsm().is_applying() {
            return;
        }

        if is_ready && !self.has_named_port {
            self.name_port(net, group);
        }
        self.assign_probes(net, group);
        self.examine_shard_views(net, group);
        self.fetch_clients(net);

        let leads = group.raft().leader() == Some(group.raft().id());
        let leads_shard = leads && group.is_current() && group.serves() && net.borrow().is_listed();
        self.assign_coordinator(net, group, leads_shard);
        if leads_shard && !net.borrow().shard_state().is_first() && facts::has_messages(group) {
            self.start(net, Purpose::Relay, upkeep::relay);
        }
    }

    fn name_port(&mut self, net: &Rc<RefCell<Net>>, group: &Group) {
        let node = group.raft().id().0;
        let port = group.config().cluster_port;
        self.has_named_port = group.fsm().cluster_port(node) == u32::from(port);
        if !self.has_named_port && group.is_migrated() {
            self.start(net, Purpose::NamePort, async move |cx| {
                upkeep::name_port(cx, node, port).await
            });
        }
    }

    /// Starts and ends the tasks that probe each shard and renew its deduplication tables, so that
    /// they match the map.
    fn assign_probes(&mut self, net: &Rc<RefCell<Net>>, group: &Group) {
        let shard_state = Arc::clone(&net.borrow().own.shard_state);
        // With many shards, this would otherwise be a large part of each turn.
        if self.probes_assigned_for.as_ref().is_some_and(|known| Arc::ptr_eq(known, &shard_state)) {
            return;
        }
        self.probes_assigned_for = Some(Arc::clone(&shard_state));

        let may_probe = net.borrow().is_listed() && shard_state.map.shards.len() > 1;
        let is_probed = |shard| {
            may_probe
                && shard_state.map.get(shard).is_some_and(|listed| listed.stage != Stage::Gone)
        };
        self.end_all(net, |purpose| match purpose {
            Purpose::Probe(shard) | Purpose::KeepDedupTables(shard) => !is_probed(shard),
            _ => false,
        });
        net.borrow_mut().probes.retain(|&shard, _| is_probed(shard));

        // No two processes may choose the same ids for their deduplication tables.
        let seed = group.raft().seed() ^ group.config().run.0;
        let shards = shard_state.map.shards.iter().map(|listed| listed.id);
        for shard in shards.filter(|&shard| is_probed(shard)) {
            self.start(net, Purpose::Probe(shard), async move |cx| probes::probe(cx, shard).await);
            if shard != shard_state.id {
                let keep =
                    async move |cx: &TaskContext| upkeep::keep_dedup_tables(cx, shard, seed).await;
                self.start(net, Purpose::KeepDedupTables(shard), keep);
            }
        }
    }

    fn examine_shard_views(&mut self, net: &Rc<RefCell<Net>>, group: &Group) {
        let shard_views = std::mem::take(&mut net.borrow_mut().shard_views);
        for (other_shard, view) in shard_views {
            // A restored copy has the shard state of its original, and other shards may report
            // anything about that original.
            if net.borrow().is_listed() && probes::is_proof(group, &view) {
                let examine = async |cx: &TaskContext| probes::examine(cx, view).await;
                self.start(net, Purpose::Examine(other_shard), examine);
            }
        }
    }

    fn fetch_clients(&mut self, net: &Rc<RefCell<Net>>) {
        let shards = std::mem::take(&mut net.borrow_mut().client_lists.offered_by);
        for shard in shards {
            let fetch = async move |cx: &TaskContext| probes::fetch_client_lists(cx, shard).await;
            self.start(net, Purpose::FetchClients(shard), fetch);
        }
    }

    fn assign_coordinator(&mut self, net: &Rc<RefCell<Net>>, group: &Group, leads_shard: bool) {
        // Until the first map, `cachecli shards add` may link this cluster again. A first shard
        // that was rolled back would move slots by a map that is wrong.
        let own = group.fsm().shard_state().filter(|own| {
            leads_shard && own.is_first() && own.map.revision > 0 && own.marks.doubt.is_none()
        });
        let Some(own) = own else {
            if self.connection_ids.contains_key(&Purpose::Coordinate) {
                self.end_all(net, |purpose| {
                    matches!(purpose, Purpose::Coordinate | Purpose::Watch(_))
                });
                self.reports.clear();
            }
            return;
        };

        let reports = self.reports.clone();
        let slots_per_move = group.config().slots_per_move;
        self.start(net, Purpose::Coordinate, async move |cx| {
            coordinator::coordinate(cx, &reports, slots_per_move).await;
        });
        for shard in own.map.shards.iter().map(|listed| listed.id) {
            let reports = self.reports.clone();
            self.start(net, Purpose::Watch(shard), async move |cx| reports.watch(cx, shard).await);
        }
    }
}
