//! CLUSTER, for the clients of Redis Cluster at their own port, and SHARDS for `cachecli`.
//!
//! Each shard appears with its leader as the master. A node without a cluster port is left out.

use std::fmt::Write;

use crate::commands::plan::{Continuation, Invocation, Plan, PlanResult, Spec, mismatch};
use crate::commands::reply::format::Format;
use crate::commands::reply::writer::Writer;
use crate::encoding::Wire;
use crate::format;
use crate::request::Answer;
use crate::request::sentinel::{host_and_port, long_id};
use crate::request::shards::{Map, Node, Order, Shard, ShardId, result_of, slot_of};
use crate::request::syntax::SYNTAX;
use crate::types::commands;

commands! {
    static COMMANDS: [Spec];

    group "cluster"
    /// Fails, because only the cluster itself moves keys.
    "CLUSTER COUNTKEYSINSLOT slot"
    "cluster|countkeysinslot" 3 [LOCAL] [] => unsupported;
    /// Fails, because only the cluster itself moves keys.
    "CLUSTER GETKEYSINSLOT slot count"
    "cluster|getkeysinslot" 4 [LOCAL] [] => unsupported;
    /// Sums up the shards.
    "CLUSTER INFO"
    "cluster|info" 2 [LOCAL] [], since: format::Format::V3 => |call| describe(call, info);
    /// Returns the slot of a key.
    "CLUSTER KEYSLOT key"
    "cluster|keyslot" 3 [LOCAL] [] => |call| match call.state.knows_slots {
        true => call.reply(|out| out.integer(slot_of(&call[2]) as i64)),
        false => unsupported(call),
    };
    /// Returns the id of this node.
    "CLUSTER MYID"
    "cluster|myid" 2 [LOCAL] [], since: format::Format::V3 =>
        |call| describe(call, |own, _, out| out.bulk(long_id(own)));
    /// Lists the nodes of all shards.
    "CLUSTER NODES"
    "cluster|nodes" 2 [LOCAL] [], since: format::Format::V3 => |call| describe(call, nodes);
    /// Lists the shards with their slots and nodes.
    "CLUSTER SHARDS"
    "cluster|shards" 2 [LOCAL] [], since: format::Format::V3 => |call| describe(call, shards);
    /// Lists the ranges of slots with their nodes.
    "CLUSTER SLOTS"
    "cluster|slots" 2 [LOCAL] [], since: format::Format::V3 => |call| describe(call, slots);
    /// Returns the encoded map, for `cachecli`.
    "SHARDS MAP"
    "shards|map" 2 [LOCAL NO_MULTI NO_SCRIPT] [Dangerous], since: format::Format::V3 =>
        |_| Ok(Plan::Request((Order::Layout.into(), Continuation::Write(Format::Bulk))));
    /// Executes an encoded order of `cachecli shards`.
    "SHARDS ORDER order"
    "shards|order" 3 [LOCAL NO_MULTI NO_SCRIPT] [Admin], since: format::Format::V3 => |call| {
        let order = Order::decode_all(call.bytes(2)).ok().filter(Order::is_for_operators);
        Ok(Plan::Request((order.ok_or(SYNTAX)?.into(), Continuation::Write(Format::Bulk))))
    };
}

fn unsupported(call: &mut Invocation<'_>) -> PlanResult {
    Err(match call.state.knows_slots {
        true => format!("ERR '{}' isn't supported here", call.spec.name).into(),
        false => "ERR This instance has cluster support disabled".into(),
    })
}

/// Gets the map, of which `write` makes the reply. That also gets the id of this node.
fn describe(call: &mut Invocation<'_>, write: fn(u128, &Map, &mut Writer<'_>)) -> PlanResult {
    if !call.state.knows_slots || call.state.is_in_transaction() {
        return unsupported(call);
    } else if call.node.node_info().format < crate::format::Format::V3 {
        return Err("CLUSTERDOWN this port needs cluster format 3: run `cachecli upgrade`".into());
    }
    let resume = move |answers: &[Answer], out: &mut Writer<'_>| {
        let Some((own, _, mut map)) = result_of::<(_, ShardId, Map)>(answers) else {
            return mismatch(out);
        };
        map.shards.iter_mut().for_each(|it| it.nodes.retain(|node| node.cluster_port > 0));
        map.shards.retain(|shard| !shard.nodes.is_empty());
        write(own, &map, out);
        None
    };
    Ok(Plan::Request((Order::Layout.into(), Continuation::Then(0, Box::new(resume)))))
}

fn host(node: &Node) -> &str {
    host_and_port(&node.client_address).0
}

fn info(_: u128, map: &Map, out: &mut Writer<'_>) {
    let sum = |count: fn(&Shard) -> usize| map.shards.iter().map(count).sum::<usize>();
    let (slots, nodes) = (sum(|it| it.slots.count()), sum(|it| it.nodes.len()));
    let (state, size, epoch) =
        (if map.is_valid() { "ok" } else { "fail" }, map.shards.len(), map.revision);
    out.verbatim(&format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\n\
         cluster_size:{size}\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
    ));
}

fn nodes(own: u128, map: &Map, out: &mut Writer<'_>) {
    let mut text = String::new();
    for Shard { nodes, slots, .. } in &map.shards {
        for (rank, node) in nodes.iter().enumerate() {
            let role = if rank == 0 {
                "master -".to_owned()
            } else {
                format!("slave {}", long_id(nodes[0].id))
            };
            let (myself, epoch) = (if node.id == own { "myself," } else { "" }, map.revision);
            let (id, host, port) = (long_id(node.id), host(node), node.cluster_port);
            let _ = write!(text, "{id} {host}:{port}@0 {myself}{role} 0 0 {epoch} connected");
            for range in slots.ranges().iter().filter(|_| rank == 0) {
                let _ = write!(text, " {}-{}", range.start, range.end - 1);
            }
            text.push('\n');
        }
    }
    out.verbatim(&text);
}

fn slots(_: u128, map: &Map, out: &mut Writer<'_>) {
    let all =
        map.shards.iter().flat_map(|it| it.slots.ranges().iter().map(|range| (range, &it.nodes)));
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(range, _)| range.start);
    out.array(all.len());
    for (range, nodes) in all {
        out.array(2 + nodes.len());
        [range.start, range.end - 1].into_iter().for_each(|slot| out.integer(slot as i64));
        for node in nodes {
            out.array(4);
            out.bulk(host(node));
            out.integer(node.cluster_port.into());
            out.bulk(long_id(node.id));
            out.map(0);
        }
    }
}

fn shards(_: u128, map: &Map, out: &mut Writer<'_>) {
    out.array(map.shards.len());
    for Shard { nodes, slots, .. } in &map.shards {
        out.map(2);
        out.bulk("slots");
        out.array(2 * slots.ranges().len());
        let bounds = slots.ranges().iter().flat_map(|it| [it.start, it.end - 1]);
        bounds.for_each(|slot| out.integer(slot as i64));
        out.bulk("nodes");
        out.array(nodes.len());
        for (rank, node) in nodes.iter().enumerate() {
            let role = if rank == 0 { "master" } else { "replica" };
            out.map(7);
            out.bulks(["id", &long_id(node.id), "port"]);
            out.integer(node.cluster_port.into());
            out.bulks([
                "ip",
                host(node),
                "endpoint",
                host(node),
                "role",
                role,
                "replication-offset",
            ]);
            out.integer(0);
            out.bulks(["health", "online"]);
        }
    }
}
