//! The answers of the cluster port and of the sentinel port.

use super::{
    Nodes, address_at_start, address_in, ask, cluster_nodes, cluster_slots, elements, info, plain,
    record, records, role, say,
};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

/// The fields of Redis 8.8 in all records, and the further ones of a master and of a sentinel.
const FIELDS: &str = "name ip port runid flags link-pending-commands link-refcount last-ping-sent \
    last-ok-ping-reply last-ping-reply down-after-milliseconds";
const MASTER_FIELDS: &str = "info-refresh role-reported role-reported-time config-epoch num-slaves \
    num-other-sentinels quorum failover-timeout parallel-syncs";
const SENTINEL_FIELDS: &str = "last-hello-message voted-leader voted-leader-epoch";

/// Collects the addresses that a node lists, each with the role that it gives them.
fn listed_by(nodes: &Nodes, node: usize) -> Vec<(String, String)> {
    let mut listed = Vec::new();
    let mut add = |address, role: &str| listed.push((address, role.to_owned()));
    for port in [nodes.usual_port(node), nodes.sentinel_port(node)] {
        let named = ask(&port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        add(address_at_start(elements(&named)).unwrap_or_default(), "master");
        for line in ["MASTERS", "REPLICAS mymaster", "SLAVES mymaster"] {
            for listed in records(&ask(&port, &format!("SENTINEL {line}"))) {
                add(address_in(&listed), &listed["role-reported"]);
            }
        }
    }
    for listed in records(&ask(&nodes.sentinel_port(node), "SENTINEL SENTINELS mymaster")) {
        add(address_in(&listed), "sentinel");
    }

    let client = &mut RespClient::to(&nodes.cluster_port(node));
    cluster_nodes(client).into_iter().for_each(|(address, role)| add(address, &role));
    for (rank, address) in cluster_slots(client).into_iter().enumerate() {
        add(address, if rank == 0 { "master" } else { "slave" });
    }
    for shard in elements(&say(client, "CLUSTER SHARDS")) {
        for listed in records(&elements(shard)[3]) {
            add(address_in(&listed), &listed["role"].replace("replica", "slave"));
        }
    }
    let own = say(client, "ROLE");
    let own = elements(&own);
    if plain(&own[0]) == "slave" {
        add(address_at_start(&own[1..]).unwrap(), "master");
        let fields = info(client, "replication");
        add(format!("{}:{}", fields["master_host"], fields["master_port"]), "master");
    } else {
        let replicas = elements(&own[2]).iter().filter_map(|it| address_at_start(elements(it)));
        replicas.for_each(|address| add(address, "slave"));
    }
    listed
}

/// Checks that an address confirms its role in ROLE, INFO and HELLO.
fn confirm(address: &str, listed: &str) -> Result<(), String> {
    if address.is_empty() {
        return Err("a sentinel names no master".to_owned());
    }
    let client = &mut RespClient::to(address);
    let (hello, fields) = (record(&say(client, "HELLO 3")), info(client, "default"));
    let (found, expected) = match listed {
        "sentinel" => {
            ([role(client), fields["redis_mode"].clone(), hello["mode"].clone()], [listed; 3])
        }
        _ => {
            let in_hello = if listed == "slave" { "replica" } else { listed };
            (
                [role(client), fields["role"].clone(), hello["role"].clone()],
                [listed, listed, in_hello],
            )
        }
    };
    if found == expected { Ok(()) } else { Err(format!("the {listed} {address} says {found:?}")) }
}

/// Predis refused to read, because the listed replicas called themselves masters.
#[test]
fn every_listed_address_confirms_its_role() {
    let nodes = Nodes::start();
    for leader in [1, 2] {
        nodes.transfer(leader);
        eventually("all roles are confirmed", || {
            let mut listed = Vec::from_iter((0..3).flat_map(|node| listed_by(&nodes, node)));
            listed.sort();
            listed.dedup();
            listed.iter().try_for_each(|(address, role)| confirm(address, role))?;
            // These are the master of the sentinels, three cluster ports and three sentinel ports.
            if listed.len() == 7 { Ok(()) } else { Err(format!("{listed:?}")) }
        });
    }
    assert!((0..3).all(|node| confirm(&nodes.usual_port(node), "master").is_ok()));
}

#[test]
fn the_sentinel_port_is_only_a_sentinel_and_has_the_users_of_the_usual_port() {
    let nodes = Nodes::start();
    let client = &mut RespClient::to(&nodes.sentinel_port(0));
    let master = record(&say(client, "SENTINEL MASTER mymaster"));
    let sentinel = &records(&say(client, "SENTINEL SENTINELS mymaster"))[0];
    for (record, further) in [(&master, MASTER_FIELDS), (sentinel, SENTINEL_FIELDS)] {
        for field in FIELDS.split(' ').chain(further.split(' ')) {
            assert!(record.contains_key(field), "{field} is missing in {record:?}");
        }
    }
    let state =
        format!("name=mymaster,status=ok,address={},slaves=0,sentinels=3", address_in(&master));
    assert_eq!(info(client, "sentinel")["master0"], state);
    assert!(info(client, "replication").is_empty());
    assert_eq!(say(client, "ROLE").text(), "*[$sentinel *[$mymaster]]");
    for line in ["GET k", "SET k v", "MULTI", "PUBLISH a b", "CONFIG GET port", "CLUSTER NODES"] {
        assert!(say(client, line).text().starts_with("-ERR unknown command"), "{line}");
    }
    for (bytes, reply) in [
        ("PING\r\n", "+PONG"),
        ("SET k v\r\n", "-ERR unknown command"),
        ("GET /status HTTP/1.1\r\nHost: localhost\r\n\r\n", "-ERR this port is only a sentinel"),
    ] {
        let other = &mut RespClient::to(&nodes.sentinel_port(0));
        other.send(bytes.as_bytes());
        assert!(other.receive().text().starts_with(reply), "{bytes}");
    }

    assert_eq!(ask(&nodes.usual_port(0), "ACL SETUSER app on >secret +sentinel").text(), "+OK");
    assert!(say(client, "AUTH app wrong").text().starts_with("-WRONGPASS"));
    assert_eq!(say(client, "AUTH app secret").text(), "+OK");
    assert!(say(client, "INFO").text().starts_with("-NOPERM"));
    assert_eq!(records(&say(client, "SENTINEL MASTERS")).len(), 1);
}

/// Lettuce subscribes to `*` at each sentinel, and got every message of the applications from each.
#[test]
fn the_sentinel_port_delivers_only_the_events_of_a_sentinel() {
    let mut nodes = Nodes::start();
    let master = address_in(&record(&ask(&nodes.usual_port(0), "SENTINEL MASTER mymaster")));
    let master = (0..3).find(|&node| nodes.usual_port(node) == master).unwrap();
    let [usual_port, sentinel_port] =
        [Nodes::usual_port, Nodes::sentinel_port].map(|port| port(&nodes, (master + 1) % 3));
    let [mut by_pattern, mut by_name] = [(); 2].map(|()| RespClient::to(&sentinel_port));
    assert_eq!(say(&mut by_pattern, "PSUBSCRIBE *").text(), "*[$psubscribe $* :1]");
    say(&mut by_name, "SUBSCRIBE orders");
    assert_eq!(say(&mut by_name, "SUBSCRIBE +sdown").text(), "*[$subscribe $+sdown :2]");
    let mut application = RespClient::to(&usual_port);
    say(&mut application, "PSUBSCRIBE *");

    assert_eq!(ask(&usual_port, "CONFIG SET notify-keyspace-events KA").text(), "+OK");
    for line in ["PUBLISH orders 1", "PUBLISH +sdown 2"] {
        assert_eq!(ask(&usual_port, line).text(), ":1", "only the application is counted");
    }
    assert_eq!(ask(&usual_port, "SET key 3").text(), "+OK");
    for channel in ["orders", "+sdown", "__keyspace@0__:key"] {
        assert!(application.receive().text().starts_with(&format!("*[$pmessage $* ${channel} ")));
    }

    nodes.0.nodes[master].kill9();
    assert!(by_name.receive().text().starts_with("*[$message $+sdown $master mymaster"));
    for channel in ["+sdown", "+switch-master"] {
        let message = by_pattern.receive().text();
        assert!(message.starts_with(&format!("*[$pmessage $* ${channel} $m")), "{message}");
    }

    // These subscriptions need no leader.
    nodes.0.nodes[(master + 2) % 3].kill9();
    let client = &mut RespClient::to(&sentinel_port);
    assert_eq!(say(client, "PSUBSCRIBE *").text(), "*[$psubscribe $* :1]");
    assert_eq!(say(client, "PUNSUBSCRIBE").text(), "*[$punsubscribe $* :0]");
    let refusal = say(client, &format!("SUBSCRIBE{}", " channel".repeat(101))).text();
    assert_eq!(refusal, "-ERR a connection can have at most 100 subscriptions");
}

/// go-redis, Lettuce and phpredis kept calling a former leader after it had stopped.
#[test]
fn a_leader_that_is_stopped_first_redirects_its_cluster_clients() {
    let mut nodes = Nodes::start();
    let old = nodes.0.wait_leader();
    let client = &mut RespClient::to(&nodes.cluster_port(old));
    assert_eq!(say(client, "SET n 0").text(), "+OK");
    nodes.0.nodes[old].signal_to_end();
    let mut count = 0;
    let moved = loop {
        let reply = say(client, "INCR n");
        let Some(counted) = reply.integer() else { break reply.text() };
        count = counted;
    };
    assert!(nodes.0.nodes[old].wait_for_end().success());
    let new = nodes.0.wait_leader();
    assert_eq!(moved, format!("-MOVED 3432 {}", nodes.cluster_port(new)));
    assert_eq!(plain(&ask(&nodes.usual_port(new), "GET n")), count.to_string());
}

#[test]
fn a_long_pipeline_at_a_follower_is_redirected_as_a_whole() {
    const ROUNDS: usize = 2000;
    let nodes = Nodes::start();
    let follower = (nodes.0.wait_leader() + 1) % 3;
    let client = &mut RespClient::to(&nodes.cluster_port(follower));
    say(client, "READONLY");
    // A follower serves while it receives no heartbeats from the leader, which a busy machine may
    // cause.
    eventually("the follower redirects", || {
        ask(&nodes.usual_port(follower), "DEL a b");
        client.send("INCR a\r\nINCR b\r\n".repeat(ROUNDS).as_bytes());
        let replies = Vec::from_iter((0..2 * ROUNDS).map(|_| client.receive().text()));
        let is_moved = |pair: &[String]| {
            pair[0].starts_with("-MOVED 15495 ") && pair[1].starts_with("-MOVED 3300 ")
        };
        replies.chunks(2).find(|pair| !is_moved(pair)).map_or(Ok(()), |pair| Err(pair.join(" ")))
    });
    assert_eq!(say(client, "EXISTS a b").text(), ":0");
}

/// Redisson sends READONLY by default, and missed its own writes.
#[test]
fn reads_after_readonly_see_the_last_write_at_the_cluster_port() {
    let nodes = Nodes::start();
    let leader = nodes.0.wait_leader();
    let writer = &mut RespClient::to(&nodes.usual_port(leader));
    let reader = &mut RespClient::to(&nodes.cluster_port((leader + 1) % 3));
    assert_eq!(say(reader, "READONLY").text(), "+OK");
    for value in 0..100 {
        assert_eq!(say(writer, &format!("SET k {value}")).text(), "+OK");
        let read = match value % 2 {
            0 => say(reader, "GET k"),
            _ => reader.ask(&["EVAL_RO", "return redis.call('get', KEYS[1])", "1", "k"]),
        };
        assert_eq!(plain(&read), value.to_string());
    }
}

#[test]
fn large_reads_after_readonly_are_paused_and_never_redirected() {
    const VALUE_BYTES: usize = 1 << 20;
    let nodes = Nodes::start();
    let leader = nodes.0.wait_leader();
    let value = "x".repeat(VALUE_BYTES);
    RespClient::to(&nodes.usual_port(leader)).ask(&["HSET", "large", "field", &value]);
    let reader = &mut RespClient::to(&nodes.cluster_port((leader + 1) % 3));
    say(reader, "READONLY");
    // After small replies, the node begins too many of the large reads at once.
    reader.send("HLEN absent\r\n".repeat(100).as_bytes());
    (0..100).for_each(|_| assert_eq!(reader.receive().text(), ":0"));
    reader.send("HGETALL large\r\n".repeat(100).as_bytes());
    for _ in 0..100 {
        let reply = reader.receive().text();
        assert!(reply.len() > VALUE_BYTES, "{reply}");
    }
}

#[test]
fn a_redirected_watch_does_not_fail_a_later_transaction() {
    let nodes = Nodes::start();
    let follower = (nodes.0.wait_leader() + 1) % 3;
    let client = &mut RespClient::to(&nodes.cluster_port(follower));
    eventually("the follower redirects", || {
        say(client, "UNWATCH");
        let reply = say(client, "WATCH k").text();
        if reply.starts_with("-MOVED") { Ok(()) } else { Err(reply) }
    });
    nodes.transfer(follower);
    eventually("the transaction runs", || {
        let [.., reply] = ["MULTI", "SET k v", "EXEC"].map(|line| say(client, line).text());
        assert!(reply == "*[+OK]" || reply.starts_with("-MOVED"), "{reply}");
        if reply == "*[+OK]" { Ok(()) } else { Err(reply) }
    });
}

/// StackExchange.Redis took the new leader for a replica, and wrote nothing for a minute.
#[test]
fn a_new_leader_makes_only_the_clients_that_keep_its_role_connect_again() {
    let nodes = Nodes::start();
    let follower = (nodes.0.wait_leader() + 1) % 3;
    let (cluster_port, usual_port) = (nodes.cluster_port(follower), nodes.usual_port(follower));
    let clients =
        [(&cluster_port, "SE.Redis"), (&cluster_port, "jedis"), (&usual_port, "SE.Redis")];
    let [mut outdated, mut other, mut usual] = clients.map(|(port, library)| {
        let mut client = RespClient::to(port);
        say(&mut client, &format!("CLIENT SETINFO lib-name {library}"));
        client
    });
    nodes.transfer(follower);
    assert!(outdated.is_closed());
    assert_eq!([role(&mut other), role(&mut usual)], ["master"; 2]);
}

#[test]
fn client_info_has_the_flags_of_redis() {
    let cluster = Cluster::one(&[]);
    let client = &mut RespClient::to(&cluster.nodes[0].address);
    for (line, flags) in [
        ("CLIENT TRACKING ON BCAST PREFIX cache:", "tB"),
        ("CLIENT NO-TOUCH ON", "tBT"),
        ("CLIENT NO-EVICT ON", "tBeT"),
        ("CLIENT NO-TOUCH OFF", "tBe"),
        ("RESET", "N"),
        ("CLIENT TRACKING ON", "t"),
    ] {
        say(client, line);
        let described = say(client, "CLIENT INFO").text();
        assert!(described.contains(&format!(" flags={flags} ")), "after {line}: {described}");
    }
}

#[test]
fn the_fields_of_a_master_have_the_order_of_redis() {
    let nodes = Nodes::start();
    let master = ask(&nodes.sentinel_port(0), "SENTINEL MASTER mymaster");
    let names = Vec::from_iter(elements(&master).iter().step_by(2).map(plain));
    assert_eq!(names.join(" "), format!("{FIELDS} {MASTER_FIELDS}"));
}
