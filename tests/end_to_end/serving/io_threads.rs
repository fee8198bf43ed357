//! A node with several I/O threads. Half of the nodes in all other tests have two.

use std::thread;

use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

const CLIENTS: usize = 8;

#[test]
fn a_read_sees_the_writes_before_it_and_none_behind_it() {
    let cluster = Cluster::of(3, &["--io-threads=3"]);
    thread::scope(|scope| {
        for (number, node) in (0..CLIENTS).zip(cluster.nodes.iter().cycle()) {
            let mut client = RespClient::to(&node.address);
            scope.spawn(move || {
                client.ask(&["SET", &format!("k{number}"), "0"]);
                let round = format!("GET k{number}\r\nINCR k{number}\r\nGET k{number}\r\n");
                for first in (0..500).step_by(10) {
                    client.send(round.repeat(10).as_bytes());
                    for expected in (first..first + 10).flat_map(|it| [it, it + 1, it + 1]) {
                        let reply = client.receive().text();
                        assert_eq!(reply.trim_start_matches([':', '$']), expected.to_string());
                    }
                }
            });
        }
    });
}

#[test]
fn the_clients_of_all_threads_are_counted_together() {
    let cluster = Cluster::one(&["--io-threads=4"]);
    let mut clients = [(); CLIENTS].map(|()| RespClient::to(&cluster.nodes[0].address));
    clients[0].ask(&["CONFIG", "RESETSTAT"]);
    clients.iter_mut().for_each(|client| drop(client.ask(&["GET", "missing"])));
    eventually("INFO counts all clients", || {
        let info = clients[0].ask(&["INFO", "all"]).text();
        let lines = ["connected_clients:8", "keyspace_misses:8", "cmdstat_get:calls=8,"];
        lines.iter().all(|line| info.contains(line)).then_some(()).ok_or(info)
    });
    let killed = clients[0].ask(&["CLIENT", "KILL", "TYPE", "normal"]).integer();
    assert_eq!(killed, Some(CLIENTS as i64 - 1));
    assert!(clients[1..].iter_mut().all(RespClient::is_closed));
}
