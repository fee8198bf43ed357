//! The topology that nodes describe at their three ports, and how clients find their way by it.

mod cut_off;
mod operators;
mod ports;
mod read_only_scripts;
mod read_replicas;
mod replays;
mod states;

use std::collections::BTreeMap;

use raftcache::util::address::port_of;

use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{Reply, RespClient};

/// The fields of a record or of a map.
type Record = BTreeMap<String, String>;

/// Three nodes, each with a usual port, a cluster port and a sentinel port.
struct Nodes(Cluster);

impl Nodes {
    /// Starts the nodes, and waits until each knows the ports of all.
    fn start() -> Self {
        let mut nodes = Self(Cluster::empty(&[]));
        for node in 0..3 {
            nodes.0.add_joining();
            let flags = [
                format!("--listen-cluster={}", nodes.cluster_port(node)),
                format!("--listen-sentinel={}", nodes.sentinel_port(node)),
            ];
            nodes.0.nodes[node].flags.extend(flags);
            nodes.0.nodes[node].start();
            nodes.0.wait_serving(node);
            nodes.0.wait_voter(node);
        }
        nodes.wait_settled();
        nodes
    }

    /// Waits until every node serves, and lists all three at its cluster port and its sentinel port.
    fn wait_settled(&self) {
        let port_in_reply = |node| format!(" :{}", port_of(&self.cluster_port(node)));
        for node in 0..3 {
            self.0.wait_serving(node);
            eventually("the node knows all ports", || {
                let slots = ask(&self.cluster_port(node), "CLUSTER SLOTS").text();
                let others = ask(&self.sentinel_port(node), "SENTINEL SENTINELS mymaster").text();
                let master = ask(&self.usual_port(node), "SENTINEL MASTER mymaster").text();
                let is_settled = (0..3).all(|listed| slots.contains(&port_in_reply(listed)))
                    && others.matches("$flags $sentinel").count() == 2
                    && master.contains("$flags $master");
                if is_settled { Ok(()) } else { Err(format!("{slots} {others} {master}")) }
            });
        }
    }

    fn usual_port(&self, node: usize) -> String {
        self.0.nodes[node].address.clone()
    }

    fn cluster_port(&self, node: usize) -> String {
        self.usual_port(node).replace(":3", ":5")
    }

    fn sentinel_port(&self, node: usize) -> String {
        self.usual_port(node).replace(":3", ":6")
    }

    /// Makes a node the leader.
    fn transfer(&self, node: usize) {
        eventually("the node leads", || {
            let to = Some(self.0.nodes[node].name.clone());
            self.0.user().ask(async |it| it.transfer(to).await).map_err(|error| error.to_string())
        });
        self.0.wait_leader();
    }
}

fn say(client: &mut RespClient, line: &str) -> Reply {
    client.ask(&Vec::from_iter(line.split(' ')))
}

/// Sends one command on a new connection.
fn ask(address: &str, line: &str) -> Reply {
    say(&mut RespClient::to(address), line)
}

/// The content of a string or a number. That of a list is for people.
fn plain(reply: &Reply) -> String {
    match reply {
        Reply::Line(_, bytes) | Reply::Bulk(_, bytes) => String::from_utf8_lossy(bytes).into(),
        Reply::Many(..) => reply.text(),
    }
}

/// The elements of a list or a map. Any other reply has none.
fn elements(reply: &Reply) -> &[Reply] {
    if let Reply::Many(_, all) = reply { all } else { &[] }
}

fn record(reply: &Reply) -> Record {
    elements(reply).chunks(2).map(|pair| (plain(&pair[0]), plain(&pair[1]))).collect()
}

fn records(reply: &Reply) -> Vec<Record> {
    elements(reply).iter().map(record).collect()
}

fn address_in(record: &Record) -> String {
    format!("{}:{}", record["ip"], record["port"])
}

/// The address in a list that begins with a host and a port.
fn address_at_start(list: &[Reply]) -> Option<String> {
    Some(format!("{}:{}", plain(list.first()?), plain(list.get(1)?)))
}

/// The fields of INFO.
fn info(client: &mut RespClient, section: &str) -> Record {
    let text = plain(&say(client, &format!("INFO {section}")));
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn role(client: &mut RespClient) -> String {
    elements(&say(client, "ROLE")).first().map(plain).unwrap_or_default()
}

/// The addresses in CLUSTER NODES, each with its role.
fn cluster_nodes(client: &mut RespClient) -> Vec<(String, String)> {
    let parse = |line: &str| {
        let fields = Vec::from_iter(line.split(' '));
        let (address, _) = fields.get(1)?.split_once('@')?;
        Some((address.to_owned(), fields[2].trim_start_matches("myself,").to_owned()))
    };
    plain(&say(client, "CLUSTER NODES")).lines().filter_map(parse).collect()
}

/// The addresses in CLUSTER SLOTS, the master first.
fn cluster_slots(client: &mut RespClient) -> Vec<String> {
    let slots = say(client, "CLUSTER SLOTS");
    let nodes = elements(&slots).iter().flat_map(|range| &elements(range)[2..]);
    nodes.filter_map(|node| address_at_start(elements(node))).collect()
}
