//! Addresses that don't always lead to the same server.

use super::doubles::Balancer;
use super::{assert_same, import, node, replicate, server, url, wait_for};
use crate::differential::{REDIS_8, Redis, ask};
use crate::export::{numbered, run};
use crate::support::processes::eventually;
use crate::support::resp_client::RespClient;

/// Starts a Redis Cluster of three masters with 100 keys each.
fn redis_cluster() -> Option<Vec<(Redis, RespClient)>> {
    let start = |_| server(REDIS_8, &["--cluster-enabled", "yes"]);
    let mut masters: Vec<_> = (0..3).map(start).collect::<Option<_>>()?;
    let first = masters[0].0.address.clone();
    let (host, port) = first.split_once(':').unwrap();
    for ((_, client), slots) in masters.iter_mut().zip(["0 5460", "5461 10922", "10923 16383"]) {
        run(client, &format!("CONFIG SET cluster-announce-ip {host}"));
        run(client, &format!("CLUSTER ADDSLOTSRANGE {slots}; CLUSTER MEET {host} {port}"));
    }
    for ((_, client), tag) in masters.iter_mut().zip(["{b}", "{c}", "{a}"]) {
        wait_for(client, "CLUSTER INFO", "cluster_state:ok");
        run(client, &format!("MSET {}", numbered(100, |i| format!("{tag}{i} v"))));
        run(client, "ACL SETUSER replica on >pw +psync +replconf +info +cluster|nodes");
        run(client, "ACL SETUSER scanner on >pw ~* +@read +function|dump +info +cluster|nodes");
    }
    Some(masters)
}

#[test]
fn a_redis_cluster_behind_one_address_has_each_master_read_once() {
    let Some(mut masters) = redis_cluster() else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let balancer = Balancer::before(&Vec::from_iter(masters.iter().map(|(redis, _)| redis)));
    let mut assert_all_arrive = || {
        for user in ["replica", "scanner"] {
            let source = &format!("redis://{user}:pw@{}", balancer.address);
            import(&address, &[source]).ends(0, &["3 masters", "imported 300 keys"]);
            assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(300));
            import(&address, &[source, "--verify"]).ends(0, &["300 keys are equal, 0 differ"]);
            run(&mut ours, "FLUSHALL");
        }
    };
    assert_all_arrive();

    // Now all announce the shared address, so any of them may answer there.
    let port = balancer.address.rsplit(':').next().unwrap();
    for (_, client) in &mut masters {
        run(client, &format!("CONFIG SET cluster-announce-port {port}"));
    }
    for (_, client) in &mut masters {
        eventually("the port is announced", || {
            let nodes = ask(client, "CLUSTER NODES").text();
            if nodes.matches(&format!(":{port}@")).count() == 3 { Ok(()) } else { Err(nodes) }
        });
    }
    assert_all_arrive();

    balancer.lead_to(&[&masters[0].0]);
    import(&address, &[&balancer.url()]).ends(3, &["answers there", "doesn't lead to the node"]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(0));
    // The second master is found only at the typed address, and the third at none.
    import(&address, &[&url(&masters[1].0), "--accept-stale"])
        .ends(0, &["5461 slots of the Redis Cluster have no working", "imported 200 keys"]);
}

#[test]
fn following_goes_on_with_the_new_master_although_the_old_one_keeps_running() {
    // A ping of the old master after the failover would be a write that the new one lacks.
    let Some((old, mut client)) = server(REDIS_8, &["--repl-ping-replica-period", "3600"]) else {
        return;
    };
    let (new, mut other) = server(REDIS_8, &[]).unwrap();
    let (_cluster, address, mut ours) = node(&[]);
    replicate(&mut other, &old);
    let balancer = Balancer::before(&[&old]);
    let running = import(&address, &[&balancer.url(), "--follow"]).after("can be switched");
    run(&mut client, "RPUSH log before");
    wait_for(&mut other, "LLEN log", ":1");
    run(&mut other, "REPLICAOF NO ONE; RPUSH log after");
    balancer.lead_to(&[&new]);
    running.signal("-INT");
    running.ends(0, &["leads to another replication stream"]);
    assert_eq!(ask(&mut ours, "LRANGE log 0 -1").text(), "*[$before $after]");
}

#[test]
fn following_fails_if_the_address_no_longer_shows_its_replication_stream() {
    let Some((old, mut client)) = server(REDIS_8, &[]) else { return };
    let (new, mut other) = server(REDIS_8, &[]).unwrap();
    let (cluster, address, mut ours) = node(&[]);
    replicate(&mut other, &old);
    let balancer = Balancer::before(&[&old]);
    let follow = || import(&address, &[&balancer.url(), "--follow"]).after("can be switched");

    let running = follow();
    balancer.lead_to(&[]);
    running.signal("-INT");
    let running = running.after("check that its address still leads to it");
    running.signal("-INT");
    running.ends(4, &["no new connection", "unfinished"]);

    // The move is noticed without Ctrl-C, and the data stays.
    balancer.lead_to(&[&old]);
    let running = follow();
    run(&mut other, "REPLICAOF NO ONE");
    run(&mut client, "SET only-old 1");
    wait_for(&mut ours, "EXISTS only-old", ":1");
    balancer.lead_to(&[&new]);
    running.ends(4, &["leads to a new master"]);
    assert_same(&address, &old);
    cluster.nodes[0].wait_warning("no key expires");
}
