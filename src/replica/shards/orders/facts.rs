//! Describes this node's shard.

use crate::replica::group::Group;
use crate::request::MemberInfo;
use crate::request::released::Terms;
use crate::request::shards::{
    Change, Details, FIRST_NAME, Map, Node, Overview, Report, Room, SLOTS, Settings, Shard,
    ShardId, ShardState, Slots, Survey,
};
use crate::types::hidden::outbox::{OUTBOX, waiting_in};

/// The id of the group's cluster; 0 before it has joined one.
pub fn id_of(group: &Group) -> ShardId {
    group.config().cluster.map_or(0, |cluster| cluster.0)
}

/// The voters, the leader first.
fn nodes(group: &Group) -> Vec<Node> {
    let mut voters = group.members();
    voters.retain(|member| member.voter);
    voters.sort_by_key(|member| !member.leader);
    voters.into_iter().map(|member| node_of(group, member)).collect()
}

pub fn read_replicas(group: &Group) -> Vec<Node> {
    group.read_replicas().into_iter().map(|member| node_of(group, member)).collect()
}

fn node_of(group: &Group, member: MemberInfo) -> Node {
    Node {
        id: member.node,
        peer_address: member.peer_address,
        client_address: member.client_address,
        cluster_port: group.fsm().cluster_port(member.node),
    }
}

/// The overview without the health. A cluster without shards appears as a single one.
pub fn overview(group: &Group) -> Overview {
    let own = id_of(group);
    let mut map = match group.fsm().shard_state() {
        Some(shard_state) => shard_state.map.clone(),
        None if group.config().shard.is_some() => Map::default(),
        None => {
            let only = Shard { name: FIRST_NAME.into(), slots: Slots::all(), ..Shard::default() };
            Map { shards: vec![only], ..Map::default() }
        }
    };

    // Such a cluster has no other shard that would have to learn its id after a restore.
    if !group.fsm().is_sharded()
        && let [only] = &mut map.shards[..]
    {
        only.id = own;
    }
    if let Some(listed) = map.shards.iter_mut().find(|shard| shard.id == own) {
        listed.nodes = nodes(group);
    }
    Overview { node: group.raft().id().0, own, map, health: Vec::new() }
}

/// The answer to `Order::Report`: this shard's nodes, map, size and settings.
pub fn report(group: &Group) -> Report {
    let fsm = group.fsm();
    let users = group.users();
    let memory = group.memory_limit();

    let shard = Shard {
        id: id_of(group),
        name: group.config().shard.clone().unwrap_or_default(),
        nodes: nodes(group),
        keys: group.public_keys(),
        ..Shard::default()
    };
    let shared_settings = Terms {
        format: &fsm.format().to_string(),
        policy: memory.eviction.name(),
        has_password: !users.admits_any_node(),
        requires_tls: users.requires_tls,
    };

    Report {
        shard,
        standing: fsm.shard_state().map(|own| ShardState::clone(own)),
        index: fsm.serial_at(fsm.applied()),
        keys: fsm.keys(),
        memory_bytes: fsm.memory_bytes(),
        limit_bytes: group.limit_in_force_bytes(),
        settings: shared_settings.to_string(),
        common_hash: fsm.common_hash(),
        has_messages: has_messages(group),
    }
}

pub fn details(group: &Group) -> Details {
    let fsm = group.fsm();
    let marks = fsm.shard_state().map(|own| own.marks.clone()).unwrap_or_default();
    Details {
        lineage: fsm.lineage(),
        received: fsm.received_slots(),
        sizes: (0..SLOTS).map(|slot| fsm.size_of_slot(slot)).collect(),
        is_in_doubt: marks.doubt.is_some(),
        is_paused: marks.is_paused,
        is_held: marks.holds.iter().any(|hold| hold.until_ms > fsm.log_time_ms()),
    }
}

pub fn room(group: &Group) -> Room {
    let fsm = group.fsm();
    let limit_bytes = fsm.memory_settings().map(|settings| settings.weight_limit_bytes());
    Room {
        weight_bytes: fsm.size().weight_bytes,
        weight_limit_bytes: limit_bytes.unwrap_or(group.memory_limit().bytes),
        charges: (0..SLOTS).map(|slot| fsm.charge_of_slot(slot)).collect(),
    }
}

pub fn settings(group: &Group) -> Settings {
    Settings {
        policy: group.memory_limit().eviction.name().to_owned(),
        notified: group.fsm().notified_classes().to_string(),
        notifies_all_shards: group.fsm().notifies_all_shards(),
    }
}

/// The answer to a probe of the shard `asker`.
pub fn survey(group: &Group, asker: ShardId, listing_nodes: Vec<u128>) -> Survey {
    let fsm = group.fsm();
    let own = fsm.shard_state();
    let fenced = own.filter(|own| own.marks.doubt.is_some());
    Survey {
        format: fsm.format(),
        keys: fsm.keys(),
        memory_bytes: fsm.memory_bytes(),
        limit_bytes: group.limit_in_force_bytes(),
        settings: Some(settings(group)),
        is_in_doubt: fenced.is_some(),
        withheld: fenced.map(|own| own.withheld()).unwrap_or_default(),
        testimony: own.map(|own| own.view_of(asker)).unwrap_or_default(),
        listing_nodes,
        last_backup_ms: fsm.last_backup_ms(),
    }
}

/// The change that gives another shard the users and functions of this one.
pub fn common(group: &Group) -> Change {
    let with_functions = true;
    Change::Common(id_of(group), group.fsm().applied(), group.fsm().common(with_functions).into())
}

/// Whether the outbox has messages that the first shard has yet to publish.
pub fn has_messages(group: &Group) -> bool {
    !waiting_in(&group.fsm().hidden_rows(OUTBOX)).is_empty()
}
