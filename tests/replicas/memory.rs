//! The cluster's memory settings.

use raftcache::replica::lifecycle::decision::Holdings;
use raftcache::request::{EvictionPolicy, MemoryChange, MemoryLimit, Reply, Request};
use raftcache::server::lifecycle::handle::holdings;

use crate::cluster::{Cluster, id};

fn set_memory(bytes: u64, eviction: EvictionPolicy) -> Request {
    Request::Configure(MemoryChange { bytes: Some(bytes), eviction: Some(eviction) }.into())
}

pub fn limits(cluster: &Cluster) -> Vec<MemoryLimit> {
    cluster.nodes.values().map(|node| node.router.group().memory_limit()).collect()
}

#[test]
fn config_set_changes_the_settings_of_all_nodes_and_survives_their_restart() {
    let mut cluster = Cluster::new(3);
    let [leader, follower, _] = cluster.roles();
    let (bytes, eviction) = (5 << 20, EvictionPolicy::VolatileLfu);
    assert_eq!(cluster.call(follower, 1, set_memory(bytes, eviction)), Reply::Done);
    cluster.run_ms(200);
    assert_eq!(limits(&cluster), [MemoryLimit { bytes, eviction }; 3]);

    let last = cluster.raft(leader).last();
    cluster.run_ms(5000);
    assert_eq!(cluster.raft(leader).last(), last, "nothing is proposed while nothing changes");

    (1..=3).for_each(|number| cluster.restart(id(number)));
    cluster.run_ms(5000);
    assert_eq!(limits(&cluster), [MemoryLimit { bytes, eviction }; 3]);
}

#[test]
fn flags_leave_a_node_unused_at_every_moment_and_config_set_does_not() {
    let mut cluster = Cluster::new(1);
    cluster.run_ms(100);
    (cluster.memory.bytes, cluster.fsync_ms) = (2 << 20, 10);
    cluster.restart(id(1));
    cluster.run_until("the new flag is taken over", |cluster| {
        let group = cluster.nodes[&id(1)].router.group();
        assert!(holdings(group) == Some(Holdings::UnusedCluster) || !group.is_current());
        group.is_current() && group.memory_limit().bytes == 2 << 20
    });
    cluster.call(id(1), 1, set_memory(1 << 20, EvictionPolicy::AllKeysLru));
    assert_ne!(holdings(cluster.nodes[&id(1)].router.group()), Some(Holdings::UnusedCluster));
}
