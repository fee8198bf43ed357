//! Nodes as the sentinels of Redis' clients.

use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

fn ask(cluster: &Cluster, node: usize, line: &str) -> String {
    let words: Vec<_> = ["SENTINEL"].into_iter().chain(line.split(' ')).collect();
    RespClient::to(&cluster.nodes[node].address).ask(&words).text()
}

/// The node that a sentinel names, if it names one.
fn named_by(cluster: &Cluster, node: usize) -> Result<usize, String> {
    let reply = ask(cluster, node, "GET-MASTER-ADDR-BY-NAME jobs");
    let is_named = |address: &String| reply == format!("*[${}]", address.replace(':', " $"));
    cluster.addresses().iter().position(is_named).ok_or(reply)
}

/// Returns a cluster, the named node, a node that names it, and a subscriber of the latter.
fn start() -> (Cluster, usize, usize, RespClient) {
    let cluster = Cluster::of(3, &["--sentinel-name=jobs"]);
    let (named, other) = eventually("a node names another", || {
        let pairs = (0..3).filter_map(|node| Some((named_by(&cluster, node).ok()?, node)));
        pairs.into_iter().find(|(named, node)| named != node).ok_or_else(String::new)
    });
    // A sentinel looks at the members only at intervals, so it learns of the last voter a moment
    // later than the status does.
    eventually("the sentinel lists all voters", || {
        let reply = ask(&cluster, other, "SENTINELS jobs");
        let is_listed = |node: usize| reply.contains(&cluster.nodes[node].address);
        if (0..3).all(|node| node == other || is_listed(node)) { Ok(()) } else { Err(reply) }
    });
    // A node that has just joined may not know the master yet, and would choose itself as a leader.
    eventually("all nodes name the same master", || {
        let names = [0, 1, 2].map(|node| named_by(&cluster, node));
        if names.iter().all(|name| *name == Ok(named)) { Ok(()) } else { Err(format!("{names:?}")) }
    });
    let mut subscriber = RespClient::to(&cluster.nodes[other].address);
    subscriber.ask(&["SUBSCRIBE", "+switch-master", "marks"]);
    subscriber.receive();
    (cluster, named, other, subscriber)
}

fn expect_switch(cluster: &Cluster, old: usize, sentinel: usize, subscriber: &mut RespClient) {
    let message = subscriber.receive().text();
    let new = eventually("a node is named", || named_by(cluster, sentinel));
    let [from, to] = [old, new].map(|node| cluster.nodes[node].address.replace(':', " "));
    assert_eq!(message, format!("*[$message $+switch-master $jobs {from} {to}]"));
    cluster.wait_serving(new);
    assert!(RespClient::to(&cluster.nodes[new].address).ask(&["ROLE"]).text().contains("master"));
}

#[test]
fn the_named_node_changes_only_when_it_stops_serving() {
    let (mut cluster, named, other, mut subscriber) = start();
    let third = 3 - named - other;
    eventually("another node leads", || {
        let to = Some(cluster.nodes[third].name.clone());
        cluster.user().ask(async |it| it.transfer(to).await).map_err(|it| it.to_string())
    });
    cluster.wait_caught_up();
    let mut publisher = RespClient::to(&cluster.nodes[other].address);
    assert!(publisher.ask(&["PUBLISH", "+switch-master", "x"]).text().starts_with("-ERR"));
    publisher.ask(&["PUBLISH", "marks", "1"]);
    assert_eq!(subscriber.receive().text(), "*[$message $marks $1]");
    assert_eq!(named_by(&cluster, other), Ok(named));

    cluster.nodes[named].kill9();
    eventually("another node is named", || {
        named_by(&cluster, other).ok().filter(|&it| it != named).ok_or_else(String::new)
    });
    let mut moved = RespClient::to(&cluster.nodes[other].address);
    moved.ask(&["SUBSCRIBE", "+switch-master"]);
    expect_switch(&cluster, named, other, &mut subscriber);
    assert_eq!(moved.ask(&["PING"]).text(), "*[$pong $]", "a client that has moved gets no switch");
    assert!(ask(&cluster, other, "SENTINELS jobs").contains("$flags $s_down,sentinel"));

    let mut watcher = RespClient::to(&cluster.nodes[other].address);
    let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "jobs"];
    eventually("the watcher is told a master", || {
        Some(watcher.ask(&question).text()).filter(|reply| reply != "*-1").ok_or_else(String::new)
    });
    cluster.nodes[third].kill9();
    eventually("a node without a majority names none to a client that watches it", || {
        Some(watcher.ask(&question).text()).filter(|reply| reply == "*-1").ok_or_else(String::new)
    });
}

#[test]
fn a_node_that_hangs_is_replaced() {
    let (cluster, named, other, mut subscriber) = start();
    for line in ["MASTER jobs", "MASTERS"] {
        let reply = ask(&cluster, other, line);
        for field in ["$name $jobs", "$flags $master", "$num-other-sentinels $2"] {
            assert!(reply.contains(field), "{line} lacks {field}: {reply}");
        }
    }
    let reply = ask(&cluster, other, "SENTINELS jobs");
    assert!((0..3).all(|it| reply.contains(&cluster.nodes[it].address) == (it != other)));
    assert_eq!(ask(&cluster, other, "SLAVES jobs"), "*[]");
    assert_eq!(ask(&cluster, other, "GET-MASTER-ADDR-BY-NAME mymaster"), "*-1");
    assert!(ask(&cluster, other, "MASTER mymaster").starts_with("-ERR No such master"));
    cluster.nodes[named].pause();
    expect_switch(&cluster, named, other, &mut subscriber);
    cluster.nodes[named].resume();
}
