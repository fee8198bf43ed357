//! The kinds of sources: those that are stale or only a part, and the usual ones of production.

use std::fs;

use super::{assert_same, import, node, replicate, save, server, url, wait_for};
use crate::differential::{REDIS_8, Redis, ask};
use crate::export::{numbered, run};
use crate::support::processes::{cachecli_command, has_many_loopback_addresses};
use crate::support::resp_client::RespClient;
use crate::support::tools::skip;

#[test]
fn a_replica_without_its_master_and_the_base_of_an_aof_need_accept_stale() {
    let Some((master, mut client)) = server(REDIS_8, &["--appendonly", "yes"]) else { return };
    let (replica, mut other) = server(REDIS_8, &[]).unwrap();
    let (_cluster, address, mut ours) = node(&[]);
    run(&mut client, "SET k v");
    let base = save(&mut client).with_file_name("appendonlydir/appendonly.aof.1.base.rdb");
    replicate(&mut other, &master);
    import(&address, &[base.to_str().unwrap()]).ends(4, &["only the base", "--accept-stale"]);

    drop(master);
    wait_for(&mut other, "INFO replication", "master_link_status:down");
    import(&address, &[&url(&replica)]).ends(4, &["without a link to its master"]);
    run(&mut other, "ACL SETUSER blind on >pw ~* +@all -info");
    let blind = format!("redis://blind:pw@{}", replica.address);
    import(&address, &[&blind]).ends(4, &["without a link to its master"]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(0));
    import(&address, &[&url(&replica), "--accept-stale"]).ends(0, &["warning", "imported 1 keys"]);
}

#[test]
fn a_source_that_is_far_too_large_is_refused_before_the_first_write() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) =
        node(&["--max-memory-bytes=1mb", "--max-memory-policy=allkeys-lru"]);
    (0..9).for_each(|i| run(&mut client, &format!("SET k{i} v; SETRANGE large{i} 900000 x")));
    import(&address, &[&url(&theirs)]).ends(4, &["eviction policy", "nothing was written"]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(0));
    import(&address, &[&url(&theirs), "--match", "k*"]).ends(0, &["imported 9 keys"]);
}

#[test]
fn users_and_notifications_that_stay_behind_are_named() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    let setup = "ACL SETUSER billing on >pw; CONFIG SET notify-keyspace-events Ex";
    run(&mut client, setup);
    import(&address, &[&url(&theirs)]).ends(0, &["billing", "notify-keyspace-events \"Ex\""]);

    run(&mut ours, setup);
    let log = import(&address, &[&url(&theirs)]).ends(0, &[]);
    assert!(!log.contains("warning"), "{log}");
}

#[test]
fn an_append_only_file_is_named_alone_and_beside_a_dump() {
    let (cluster, address, _) = node(&[]);
    let [aof, dump] = ["appendonly.aof", "dump.rdb"].map(|name| cluster.dir.path().join(name));
    std::fs::write(&aof, "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n").unwrap();
    std::fs::write(&dump, b"REDIS0006\xff\0\0\0\0\0\0\0\0").unwrap();

    import(&address, &[aof.to_str().unwrap()]).ends(1, &["append-only file", "start a Redis"]);
    import(&address, &[dump.to_str().unwrap()]).ends(0, &["warning", "appendonly.aof"]);
}

#[test]
fn a_user_that_may_only_replicate_is_copied_and_followed() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    run(&mut client, "SET k v; ACL SETUSER copy on >pw +psync +replconf +ping");
    let source = &format!("redis://copy:pw@{}", theirs.address);
    import(&address, &[source]).ends(0, &["warning", "imported 1 keys"]);
    run(&mut ours, "FLUSHALL");
    let running = import(&address, &[source, "--follow"]).after("can be switched");
    run(&mut client, "SET late v");
    running.signal("-INT");
    running.ends(0, &[]);
    assert_same(&address, &theirs);
}

#[test]
fn a_source_that_asks_for_a_client_certificate_gets_one() {
    if !has_many_loopback_addresses() {
        return skip("this test needs two loopback addresses");
    }
    let (mut cluster, address, _) = node(&[]);
    // A node that isn't started leaves its port free.
    let unstarted = cluster.add();
    let secure = cluster.nodes[unstarted].address.clone();
    let file = |name: &str| cluster.dir.path().join(name).display().to_string();
    let (host, port) = secure.split_once(':').unwrap();
    let mut cert = cachecli_command();
    cert.args(["cert", &format!("redis={host}"), "--dir", &file("")]);
    assert!(cert.output().unwrap().status.success());
    let [ca, certificate, key] = &["ca.crt", "redis.crt", "redis.key"].map(file);
    let flags = ["--tls-ca-cert-file", ca, "--tls-cert-file", certificate, "--tls-key-file", key];
    let Some((theirs, mut client)) = server(REDIS_8, &flags) else { return };
    let own_host = theirs.address.split(':').next().unwrap();
    run(&mut client, &format!("SET k v; CONFIG SET tls-port 3999; CONFIG SET tls-port {port}"));
    assert_eq!(client.ask(&["CONFIG", "SET", "bind", &format!("{own_host} {host}")]).text(), "+OK");

    let words = [&format!("rediss://{secure}")[..], "--source-ca", ca];
    import(&address, &words).ends(3, &["--source-cert"]);
    let words = [&words[..], &["--source-cert", certificate, "--source-key", key]].concat();
    // Redis 8 ends a copy with an invalid record of TLS, which may arrive together with the last data.
    run(&mut client, &format!("MSET {}", numbered(9000, |i| format!("k{i} {i:0>100}"))));
    import(&address, &words).ends(0, &["imported 9001 keys"]);
    import(&address, &[&words[..], &["--verify"]].concat()).ends(0, &["9001 keys are equal"]);
}

#[test]
fn a_sentinel_names_the_master_and_its_successor() {
    let Some((first, mut client)) = server(REDIS_8, &[]) else { return };
    let (second, mut other) = server(REDIS_8, &["--enable-debug-command", "yes"]).unwrap();
    let (cluster, address, mut ours) = node(&[]);
    let host = second.address.split(':').next().unwrap();
    run(&mut other, &format!("CONFIG SET replica-announce-ip {host}"));
    replicate(&mut other, &first);
    let file = cluster.dir.path().join("sentinel.conf");
    let master = first.address.replace(':', " ");
    let lines =
        format!("sentinel monitor shop {master} 1\nsentinel down-after-milliseconds shop 2000\n");
    fs::write(&file, lines).unwrap();
    let sentinel = Redis::with_flags(REDIS_8, &[file.to_str().unwrap(), "--sentinel"]).unwrap();
    wait_for(
        &mut RespClient::to(&sentinel.address),
        "SENTINEL REPLICAS shop",
        "master-link-status $ok",
    );

    run(&mut client, "RPUSH log before");
    import(&address, &[&url(&sentinel), "--source-master", "other"]).ends(3, &["\"shop\""]);
    let running = import(&address, &[&url(&sentinel), "--follow", "--read-only"]);
    let running = running.after("can be switched");
    wait_for(&mut other, "LLEN log", ":1");
    drop(first);
    // The sentinel closes the connections of a replica when it promotes it.
    let successor = second.address.rsplit(':').next().unwrap();
    wait_for(
        &mut RespClient::to(&sentinel.address),
        "SENTINEL GET-MASTER-ADDR-BY-NAME shop",
        successor,
    );
    let mut other = RespClient::to(&second.address);
    run(&mut other, "RPUSH log after");
    wait_for(&mut ours, "LLEN log", ":2");
    assert_same(&address, &second);

    // To a replica, this looks like a master that has restarted without its data.
    run(&mut other, "DEBUG CHANGE-REPL-ID; CLIENT KILL TYPE replica");
    running.ends(4, &["has restarted"]);
    assert_same(&address, &second);
}

#[test]
fn a_redis_cluster_is_copied_by_one_address_and_a_part_of_it_is_refused() {
    let start = || server(REDIS_8, &["--cluster-enabled", "yes"]);
    let Some((first, mut one)) = start() else { return };
    let (second, mut other) = start().unwrap();
    let (_cluster, address, mut ours) = node(&[]);
    let host = first.address.split(':').next().unwrap();
    for (client, slots) in [(&mut one, "0 8191"), (&mut other, "8192 16383")] {
        run(
            client,
            &format!("CONFIG SET cluster-announce-ip {host}; CLUSTER ADDSLOTSRANGE {slots}"),
        );
    }
    import(&address, &[&url(&first)]).ends(4, &["8192 slots of the Redis Cluster have no working"]);
    run(&mut one, &format!("CLUSTER MEET {}", second.address.replace(':', " ")));
    for (client, tag) in [(&mut one, "{b}"), (&mut other, "{a}")] {
        wait_for(client, "CLUSTER INFO", "cluster_state:ok");
        run(client, &format!("MSET {}", numbered(100, |i| format!("{tag}{i} v"))));
    }
    import(&address, &[save(&mut one).to_str().unwrap()]).ends(4, &["only one node"]);
    import(&address, &[&url(&first), "--follow"]).ends(4, &["only one node"]);
    assert_eq!(ask(&mut ours, "DBSIZE").integer(), Some(0));
    import(&address, &[&url(&second)]).ends(0, &["2 masters", "imported 200 keys"]);
    import(&address, &[&url(&first), "--verify"]).ends(0, &["200 keys are equal"]);
}
