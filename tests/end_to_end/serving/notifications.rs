//! The setting for keyspace notifications, and the events that no command causes.

use crate::support::processes::Cluster;
use crate::support::resp_client::RespClient;

/// Connects to these nodes, whose numbers wrap around.
pub fn connect<const N: usize>(cluster: &Cluster, nodes: [usize; N]) -> [RespClient; N] {
    nodes.map(|node| {
        let mut client = RespClient::to(&cluster.nodes[node % cluster.nodes.len()].address);
        // After this, plain lines count as RESP.
        client.ask(&["SELECT", "0"]);
        client
    })
}

/// Runs lines of the form `client command => a part of the reply`. The command may be missing.
/// Parts that ` & ` separates belong to as many replies, which may come in any order.
pub fn check(clients: &mut [RespClient], script: &str) {
    for line in script.lines().map(str::trim) {
        let (command, expected) = line[1..].split_once(" => ").unwrap();
        let client = &mut clients[line[..1].parse::<usize>().unwrap()];
        client.send(format!("{}\r\n", command.trim()).trim_start().as_bytes());
        let mut missing = Vec::from_iter(expected.split(" & "));
        while !missing.is_empty() {
            let found = client.receive().text();
            let position = missing.iter().position(|part| found.contains(part));
            missing.remove(position.unwrap_or_else(|| panic!("{line}: {found}\n{script}")));
        }
    }
}

/// Starts three nodes that keep their leader on a loaded machine.
pub fn steady_cluster(io_threads: &str) -> Cluster {
    let cluster = Cluster::of(3, &["--io-threads", io_threads]);
    check(&mut connect(&cluster, [0]), "0 CONFIG SET election-timeout-ms 2000 => +OK");
    cluster
}

#[test]
fn every_node_announces_expired_and_evicted_keys() {
    let mut cluster = steady_cluster("1");
    check(
        &mut connect(&cluster, [0, 1, 2]),
        "1 CONFIG SET notify-keyspace-events Q => Invalid event class
         1 MULTI => +OK
         1 CONFIG SET notify-keyspace-events KA => +QUEUED
         1 EXEC => *[+OK]
         2 CONFIG GET notify-keyspace-events => $AK]
         1 CONFIG SET notify-keyspace-events Ehex maxmemory-policy volatile-ttl => +OK
         2 PSUBSCRIBE __keyevent@0__:*d => :1
         0 SET short 1 PX 1 => +OK
         2 => :expired $short]
         0 HSET hash a 1 b 2 => :2
         0 HPEXPIRE hash 1 FIELDS 1 a => :1
         2 => :hexpired $hash]
         0 HPEXPIRE hash 1 FIELDS 1 b => :1
         2 => :hexpired $hash]
         0 SETRANGE victim 1100000 x => :
         0 EXPIRE victim 100000 => :1
         0 CONFIG SET maxmemory 1mb => +OK
         2 => :evicted $victim]
         0 FLUSHALL => +OK",
    );
    cluster.nodes[2].restart();
    cluster.wait_serving(2);
    check(&mut connect(&cluster, [2]), "0 DBSIZE => :0\n0 CONFIG GET notify-keyspace-* => $hxeE]");
}
