//! CLUSTER, for the clients of Redis Cluster at their own port, and SHARDS for `cachecli`.
//!
//! Each shard appears with its leader as the master, and its other voters and its read replicas as
//! replicas. A node without a cluster port is left out. As in Redis, SLOTS also leaves out a replica that
//! doesn't serve, and NODES and SHARDS mark it.
//!
//! `replica/router/requests/cluster_port.rs` decides which requests a follower redirects. It serves
//! a transaction that follows WATCH or only reads. After a MOVED in the same pipeline, the first
//! returns nil, and the second gets MOVED.

use std::fmt::Write;
use std::task::Poll;

use crate::acl::{Calls, User};
use crate::commands::context::node_context::Judgement;
use crate::commands::plan::{Continuation, Invocation, Plan, PlanResult, Spec, mismatch};
use crate::commands::reply::shape::ReplyShape;
use crate::commands::reply::writer::ReplyWriter;
use crate::request::directory::{MemberState, Vitals, host_and_port, long_id};
use crate::request::shards::{Node, Order, Overview, SLOTS, Shard, ShardId, result_of, slot_of};
use crate::request::syntax::SYNTAX;
use crate::request::{Answer, BackupStep, Request};
use crate::types::commands;
use crate::util::encoding::Wire;

commands! {
    static COMMANDS: [Spec];

    group "cluster"
    /// Counts the keys that this node's shard has in a slot.
    "CLUSTER COUNTKEYSINSLOT slot"
    "cluster|countkeysinslot" 3 [LOCAL] [] => |call| ask_about_slot(call, Order::CountKeys);
    /// Lists some keys that this node's shard has in a slot.
    "CLUSTER GETKEYSINSLOT slot count"
    "cluster|getkeysinslot" 4 [LOCAL] [] => keys_in_slot;
    /// Returns a summary of the state of the shards.
    "CLUSTER INFO"
    "cluster|info" 2 [LOCAL] [] => |call| describe(call, info);
    /// Returns the slot of a key.
    "CLUSTER KEYSLOT key"
    "cluster|keyslot" 3 [LOCAL] [] => |call| match call.state.knows_slots() {
        true => call.reply(|out| out.integer(slot_of(&call[2]) as i64)),
        false => unsupported(call),
    };
    /// Returns the id of this node.
    "CLUSTER MYID"
    "cluster|myid" 2 [LOCAL] [] =>
        |call| describe(call, |view, out| out.bulk(long_id(view.overview.node)));
    /// Lists the nodes of all shards.
    "CLUSTER NODES"
    "cluster|nodes" 2 [LOCAL] [] => |call| describe(call, nodes);
    /// Lists the shards with their slots and nodes.
    "CLUSTER SHARDS"
    "cluster|shards" 2 [LOCAL] [] => |call| describe(call, shards);
    /// Lists the ranges of slots with their nodes.
    "CLUSTER SLOTS"
    "cluster|slots" 2 [LOCAL] [] => |call| describe(call, slots);
    /// Pauses slot moves for some seconds, or resumes them, for `cachecli backup`.
    "SHARDS HOLD holder <ON | OFF>"
    "shards|hold" 4 [LOCAL NO_MULTI NO_SCRIPT] [Admin] => |call| {
        if !call.is(3, "on") && !call.is(3, "off") {
            return Err(SYNTAX);
        }
        let holder = call.integer(2)?.cast_unsigned();
        let is_on = call.is(3, "on");
        plan_order(Order::Hold(holder, is_on))
    };
    /// Returns the encoded shard map, for `cachecli`.
    "SHARDS MAP"
    "shards|map" 2 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] =>
        |_| plan_order(Order::Layout);
    /// Executes an encoded request from `cachecli shards`.
    "SHARDS ORDER order"
    "shards|order" 3 [LOCAL NO_MULTI NO_SCRIPT] [Admin] => order_of_operator;
    /// Returns the encoded shard map and this node's view of the shards' health, for `cachecli`.
    "SHARDS OVERVIEW"
    "shards|overview" 2 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous] =>
        |_| plan_order(Order::Overview);
}

/// Plans an order whose answer is the reply.
fn plan_order(order: Order) -> PlanResult {
    Ok(Plan::Request((order.into(), Continuation::Write(ReplyShape::Bulk))))
}

fn order_of_operator(call: &mut Invocation<'_>) -> PlanResult {
    let order = Order::decode_all(call.bytes(2)).ok().filter(Order::is_for_operators);
    let order = order.ok_or(SYNTAX)?;

    // The answer has the hashes of all passwords and the hash secret, as a backup does.
    if order == Order::Common {
        let backup = Request::Backup(BackupStep::Begin);
        let check = |user: &User| user.check_request(&Calls::Implied, &backup);
        match call.node.authorize(Judgement::Admin, &check) {
            Poll::Pending => return Ok(Plan::Pending),
            Poll::Ready(verdict) => verdict?,
        }
    }
    plan_order(order)
}

fn keys_in_slot(call: &mut Invocation<'_>) -> PlanResult {
    let count = u64::try_from(call.integer(3)?).or(Err("ERR Invalid slot or number of keys"))?;
    ask_about_slot(call, |slot| Order::Keys(slot, count))
}

/// Plans the order for the slot in argument 2.
fn ask_about_slot(call: &mut Invocation<'_>, order_for: impl Fn(u32) -> Order) -> PlanResult {
    if !call.state.knows_slots() || call.state.is_in_transaction() {
        return unsupported(call);
    }
    let slot = u32::try_from(call.integer(2)?).ok().filter(|&slot| (slot as usize) < SLOTS);
    plan_order(order_for(slot.ok_or("ERR Invalid slot")?))
}

fn unsupported(call: &mut Invocation<'_>) -> PlanResult {
    Err(match call.state.knows_slots() {
        true => format!("ERR '{}' isn't supported here", call.spec.name).into(),
        false => "ERR This instance has cluster support disabled".into(),
    })
}

/// The shards as this node sees them.
struct ClusterView {
    overview: Overview,
    vitals: Vec<Vitals>,
}

impl ClusterView {
    /// Returns what is known about a node of a shard.
    fn vitals_of(&self, shard: ShardId, node: &Node) -> Vitals {
        let known = self.vitals.iter().find(|vitals| vitals.node == node.id).copied();
        let mut vitals =
            known.unwrap_or(Vitals { node: node.id, state: MemberState::Serving, durable: 0 });
        if self.overview.is_down(shard) {
            vitals.state = MemberState::Down;
        }
        vitals
    }
}

/// Gets the node's overview, from which `write` builds the reply.
fn describe(
    call: &mut Invocation<'_>,
    write: fn(&ClusterView, &mut ReplyWriter<'_>),
) -> PlanResult {
    if !call.state.knows_slots() || call.state.is_in_transaction() {
        return unsupported(call);
    }

    let resume = move |answers: &[Answer], out: &mut ReplyWriter<'_>| {
        let Some((mut overview, vitals)) = result_of::<(Overview, _)>(answers) else {
            return mismatch(out);
        };
        let map = &mut overview.map;
        for shard in &mut map.shards {
            shard.nodes.retain(|node| node.cluster_port > 0);
        }
        map.shards.retain(|shard| !shard.nodes.is_empty());
        write(&ClusterView { overview, vitals }, out);
        None
    };
    Ok(Plan::Request((Order::OverviewWithReplicas.into(), Continuation::Then(0, Box::new(resume)))))
}

fn host(node: &Node) -> &str {
    let (host, _) = host_and_port(&node.client_address);
    host
}

/// The state stays `ok` while a shard is down, because some clients wouldn't connect otherwise.
fn info(ClusterView { overview, .. }: &ClusterView, out: &mut ReplyWriter<'_>) {
    let map = &overview.map;
    let failed: usize = map.shards.iter().map(|shard| overview.failed_slots(shard.id)).sum();
    let slots: usize = map.shards.iter().map(|shard| shard.slots.count()).sum();
    let working = slots - failed;
    let nodes: usize = map.shards.iter().map(|shard| shard.nodes.len()).sum();
    let state = if map.is_valid() { "ok" } else { "fail" };
    let size = map.shards.len();
    let epoch = map.revision;

    out.verbatim(&format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{working}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\n\
         cluster_size:{size}\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
    ));
}

fn nodes(view: &ClusterView, out: &mut ReplyWriter<'_>) {
    let overview = &view.overview;
    let mut text = String::new();
    let epoch = overview.map.revision;
    for Shard { id, nodes, slots, .. } in &overview.map.shards {
        for (rank, node) in nodes.iter().enumerate() {
            let is_master = rank == 0;
            let (fail, link) = match view.vitals_of(*id, node).state {
                MemberState::Down => (",fail", "disconnected"),
                // Only a replica is marked as failed while it loads. If a master were, clients would
                // find no node for its slots.
                MemberState::Loading if !is_master => (",fail", "connected"),
                _ => ("", "connected"),
            };
            let role = if is_master {
                format!("master{fail} -")
            } else {
                format!("slave{fail} {}", long_id(nodes[0].id))
            };
            let myself = if node.id == overview.node { "myself," } else { "" };

            let id = long_id(node.id);
            let host = host(node);
            let port = node.cluster_port;
            // The zeros are the port of the cluster bus, and the times of the last ping and pong.
            let _ = write!(text, "{id} {host}:{port}@0 {myself}{role} 0 0 {epoch} {link}");
            if is_master {
                for range in slots.ranges() {
                    let _ = write!(text, " {}-{}", range.start, range.end - 1);
                }
            }
            text.push('\n');
        }
    }
    out.verbatim(&text);
}

fn slots(view: &ClusterView, out: &mut ReplyWriter<'_>) {
    let shards = view.overview.map.shards.iter();
    let all = shards.flat_map(|shard| shard.slots.ranges().iter().map(move |range| (range, shard)));
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(range, _)| range.start);

    out.array(all.len());
    for (range, shard) in all {
        let (master, replicas) = shard.nodes.split_at(1);
        let serves = |node: &&Node| view.vitals_of(shard.id, node).state == MemberState::Serving;
        let nodes = Vec::from_iter(master.iter().chain(replicas.iter().filter(serves)));

        out.array(2 + nodes.len());
        out.integer(range.start as i64);
        out.integer((range.end - 1) as i64);
        for node in nodes {
            out.array(4);
            out.bulk(host(node));
            out.integer(node.cluster_port.into());
            out.bulk(long_id(node.id));
            out.map(0);
        }
    }
}

fn shards(view: &ClusterView, out: &mut ReplyWriter<'_>) {
    let overview = &view.overview;
    out.array(overview.map.shards.len());
    for Shard { id, nodes, slots, .. } in &overview.map.shards {
        out.map(2);
        out.bulk("slots");
        out.array(2 * slots.ranges().len());
        for range in slots.ranges() {
            out.integer(range.start as i64);
            out.integer((range.end - 1) as i64);
        }

        out.bulk("nodes");
        out.array(nodes.len());
        for (rank, node) in nodes.iter().enumerate() {
            let role = if rank == 0 { "master" } else { "replica" };
            out.map(7);
            out.bulks(["id", &long_id(node.id), "port"]);
            out.integer(node.cluster_port.into());
            out.bulks(["ip", host(node), "endpoint", host(node), "role", role]);

            let Vitals { state, durable, .. } = view.vitals_of(*id, node);
            let health = match state {
                MemberState::Serving => "online",
                MemberState::Loading => "loading",
                MemberState::Down => "fail",
            };
            out.bulk("replication-offset");
            out.integer(durable.cast_signed());
            out.bulks(["health", health]);
        }
    }
}
