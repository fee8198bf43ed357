//! Replays the commands with which libraries find their node, for those that no package provides.
//!
//! Each function asks what its library asks, and checks what the library relies on. It returns the
//! address at which the library would write, or the reason why it would try again.

use super::{
    Nodes, address_at_start, address_in, ask, cluster_nodes, cluster_slots, elements, info, plain,
    record, records, role, say,
};
use crate::support::processes::eventually;
use crate::support::resp_client::RespClient;

type Found = Result<String, String>;

/// The name of a library, and the function that takes the first address of its settings.
type Library = (&'static str, fn(&str) -> Found);

const WITH_SENTINELS: [Library; 6] = [
    ("go-redis", go_redis),
    ("rueidis", rueidis),
    ("Jedis", jedis),
    ("Lettuce", lettuce),
    ("Redisson", redisson),
    ("Sidekiq", sidekiq),
];

const AT_CLUSTER_PORT: [Library; 3] = [
    ("go-redis, rueidis and Jedis", by_cluster_slots),
    ("Lettuce and Redisson", by_cluster_nodes),
    ("StackExchange.Redis", stackexchange_cluster),
];

fn require(holds: bool, what: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("it is not true that {what}")) }
}

/// Connects to an address that a node has named, which may still be that of a dead node.
fn connect(address: &str) -> Result<RespClient, String> {
    std::net::TcpStream::connect(address).map_err(|error| format!("{address}: {error}"))?;
    Ok(RespClient::to(address))
}

fn connect_with_resp3(address: &str) -> Result<RespClient, String> {
    let mut client = connect(address)?;
    require(record(&say(&mut client, "HELLO 3"))["proto"] == "3", "HELLO chooses RESP3")?;
    require(say(&mut client, "CLIENT SETINFO LIB-NAME replay").text() == "+OK", "SETINFO works")?;
    Ok(client)
}

fn named_master(sentinel: &mut RespClient) -> Found {
    let reply = say(sentinel, "SENTINEL get-master-addr-by-name mymaster");
    address_at_start(elements(&reply)).ok_or_else(|| reply.text())
}

/// Libraries add the listed sentinels to their own, so each that is up has to name the same master.
fn check_other_sentinels(sentinel: &mut RespClient, master: &str) -> Result<(), String> {
    let others = records(&say(sentinel, "SENTINEL sentinels mymaster"));
    require(others.len() == 2, "two other sentinels are listed")?;
    for other in others.iter().filter(|other| !other["flags"].contains("s_down")) {
        let named = named_master(&mut connect(&address_in(other))?)?;
        require(named == master, "the sentinels agree")?;
    }
    Ok(())
}

/// Libraries that read from replicas check the role of each listed one.
fn check_replicas(sentinel: &mut RespClient, command: &str) -> Result<(), String> {
    let reply = say(sentinel, &format!("SENTINEL {command} mymaster"));
    require(reply.text().starts_with("*["), "the replicas are a list")?;
    for replica in records(&reply) {
        require(role(&mut connect(&address_in(&replica))?) == "slave", "a replica says so")?;
    }
    Ok(())
}

fn subscribe(sentinel: &mut RespClient, line: &str) -> Result<(), String> {
    let mut last = say(sentinel, line);
    let count = line.split(' ').count() - 1;
    (1..count).for_each(|_| last = sentinel.receive());
    require(last.text().ends_with(&format!(":{count}]")), "all subscriptions are confirmed")
}

fn go_redis(address: &str) -> Found {
    let sentinel = &mut connect_with_resp3(address)?;
    let master = named_master(sentinel)?;
    check_other_sentinels(sentinel, &master)?;
    subscribe(&mut connect_with_resp3(address)?, "SUBSCRIBE +switch-master +replica-reconf-done")?;
    Ok(master)
}

/// rueidis subscribes on the connection on which it also asks.
fn rueidis(address: &str) -> Found {
    let sentinel = &mut connect_with_resp3(address)?;
    subscribe(sentinel, "SUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot")?;
    let master = named_master(sentinel)?;
    check_other_sentinels(sentinel, &master)?;
    require(role(&mut connect_with_resp3(&master)?) == "master", "the master says so")?;
    Ok(master)
}

fn jedis(address: &str) -> Found {
    let sentinel = &mut connect(address)?;
    let master = named_master(sentinel)?;
    subscribe(sentinel, "SUBSCRIBE +switch-master")?;
    Ok(master)
}

/// A plain connection of Lettuce asks for the address, and one with `ReadFrom` for the records.
fn lettuce(address: &str) -> Found {
    let sentinel = &mut connect_with_resp3(address)?;
    let master = named_master(sentinel)?;
    let described = record(&say(sentinel, "SENTINEL master mymaster"));
    require(described.get("flags").is_some_and(|flags| flags == "master"), "the master is up")?;
    require(address_in(&described) == master, "the record has the named address")?;
    check_replicas(sentinel, "replicas")?;
    subscribe(&mut connect_with_resp3(address)?, "PSUBSCRIBE *")?;
    Ok(master)
}

/// Redisson subscribes to nothing. It asks a random sentinel every second.
fn redisson(address: &str) -> Found {
    let sentinel = &mut connect(address)?;
    require(say(sentinel, "PING").text() == "+PONG", "the sentinel answers PING")?;
    let master = named_master(sentinel)?;
    check_replicas(sentinel, "slaves")?;
    check_other_sentinels(sentinel, &master)?;
    Ok(master)
}

/// Sidekiq 7 and 8 connect through redis-client.
fn sidekiq(address: &str) -> Found {
    let sentinel = &mut connect_with_resp3(address)?;
    let master = named_master(sentinel)?;
    check_other_sentinels(sentinel, &master)?;
    let client = &mut connect_with_resp3(&master)?;
    require(say(client, "SELECT 2").text() == "+OK", "a database can be selected")?;
    require(role(client) == "master", "the master says so")?;
    Ok(master)
}

/// The mode in which StackExchange.Redis takes a server after its handshake.
fn stackexchange_mode(client: &mut RespClient) -> String {
    say(client, "CLIENT SETINFO lib-name SE.Redis");
    say(client, "SENTINEL MASTERS");
    info(client, "replication");
    info(client, "server")["redis_mode"].clone()
}

fn stackexchange(address: &str) -> Found {
    let sentinel = &mut connect(address)?;
    require(stackexchange_mode(sentinel) == "sentinel", "the port is a sentinel")?;
    subscribe(&mut connect(address)?, "SUBSCRIBE +switch-master +sentinel")?;
    let master = named_master(sentinel)?;
    check_replicas(sentinel, "replicas")?;
    check_other_sentinels(sentinel, &master)?;
    let client = &mut connect(&master)?;
    require(stackexchange_mode(client) == "standalone", "the master is no sentinel")?;
    require(role(client) == "master", "the master says so")?;
    Ok(master)
}

fn by_cluster_slots(address: &str) -> Found {
    let master = cluster_slots(&mut connect_with_resp3(address)?).into_iter().next();
    master.ok_or_else(|| "no node has the slots".to_owned())
}

fn by_cluster_nodes(address: &str) -> Found {
    let nodes = cluster_nodes(&mut connect(address)?);
    let master = nodes.into_iter().find(|(_, role)| role == "master");
    master.map(|(address, _)| address).ok_or_else(|| "no node is the master".to_owned())
}

/// StackExchange.Redis takes the role of a node from INFO, and not from CLUSTER NODES.
fn stackexchange_cluster(address: &str) -> Found {
    let client = &mut connect(address)?;
    require(stackexchange_mode(client) == "cluster", "the port is one of a cluster")?;
    let master = by_cluster_nodes(address)?;
    let expected = if address == master { "master" } else { "slave" };
    require(info(client, "replication")["role"] == expected, "INFO agrees with CLUSTER NODES")?;
    Ok(master)
}

/// Lets a library find its node from an address, and write there. Returns the node's address.
fn write_with((name, find): Library, address: &str) -> String {
    eventually(&format!("{name} writes by way of {address}"), || {
        let found = find(address)?;
        let reply = say(&mut connect(&found)?, "SET k v").text();
        if reply == "+OK" { Ok(found) } else { Err(reply) }
    })
}

/// Lets all clients of Sentinel write by way of these nodes. They have to find the same master.
fn master_of_sentinels(nodes: &Nodes, asked: &[usize]) -> String {
    let mut masters = Vec::new();
    for &node in asked {
        for port in [nodes.usual_port(node), nodes.sentinel_port(node)] {
            masters.extend(WITH_SENTINELS.map(|library| write_with(library, &port)));
        }
        masters
            .push(write_with(("StackExchange.Redis", stackexchange), &nodes.sentinel_port(node)));
    }
    masters.dedup();
    assert_eq!(masters.len(), 1, "{masters:?}");
    masters.remove(0)
}

#[test]
fn the_clients_of_sentinel_find_one_master_after_a_transfer_a_restart_and_a_kill() {
    let mut nodes = Nodes::start();
    let first = master_of_sentinels(&nodes, &[0, 1, 2]);
    let master = (0..3).find(|&node| nodes.usual_port(node) == first).unwrap();
    let others = [(master + 1) % 3, (master + 2) % 3];
    nodes.transfer(others[0]);
    assert!(nodes.0.nodes[others[1]].sigterm().success());
    nodes.0.nodes[others[1]].start();
    nodes.wait_settled();
    assert_eq!(master_of_sentinels(&nodes, &[0, 1, 2]), first);

    // Jedis moves only by this message, from whichever sentinel sends it last.
    let mut listeners = [nodes.usual_port(others[0]), nodes.sentinel_port(others[1])]
        .map(|port| RespClient::to(&port));
    listeners.iter_mut().for_each(|it| subscribe(it, "SUBSCRIBE +switch-master").unwrap());
    nodes.0.nodes[master].kill9();
    let second = master_of_sentinels(&nodes, &others);
    let expected = format!("mymaster {first} {second}").replace(':', " ");
    for listener in &mut listeners {
        assert_eq!(plain(&elements(&listener.receive())[2]), expected);
    }
}

#[test]
fn the_clients_of_redis_cluster_are_sent_to_the_new_leader_and_find_it_at_any_node() {
    let mut nodes = Nodes::start();
    let old = nodes.0.wait_leader();
    let (new, third) = ((old + 1) % 3, (old + 2) % 3);
    let expect_master = |nodes: &Nodes, asked: usize, master: usize| {
        for (name, find) in AT_CLUSTER_PORT {
            eventually(&format!("{name} find the leader"), || {
                let found = find(&nodes.cluster_port(asked))?;
                require(found == nodes.cluster_port(master), "the leader is the master")
            });
            write_with((name, find), &nodes.cluster_port(asked));
        }
    };
    expect_master(&nodes, third, old);

    // Only this error makes go-redis, Lettuce and phpredis load the map again.
    nodes.transfer(new);
    eventually("the former leader redirects", || {
        let reply = ask(&nodes.cluster_port(old), "SET k v").text();
        require(reply == format!("-MOVED 7629 {}", nodes.cluster_port(new)), &reply)
    });
    expect_master(&nodes, old, new);

    nodes.0.nodes[new].kill9();
    expect_master(&nodes, third, nodes.0.wait_leader());
}
