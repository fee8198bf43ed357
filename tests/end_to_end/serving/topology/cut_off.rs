//! A sentinel that is cut off still leads its clients to the majority. Lettuce asks no second one.

use std::collections::BTreeSet;

use super::{address_at_start, address_in, ask, elements, record, say};
use crate::faults::network::{Cut, Network};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;

const QUESTION: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn named_on(sentinel: &mut RespClient) -> Option<String> {
    address_at_start(elements(&say(sentinel, QUESTION)))
}

/// Returns the number of the node that a connection to a sentinel is told first.
fn wait_master(cluster: &Cluster, sentinel: &mut RespClient) -> usize {
    let named = eventually("a master is named", || named_on(sentinel).ok_or_else(String::new));
    cluster.addresses().iter().position(|address| *address == named).unwrap()
}

/// Cuts some nodes off from the others, and checks what each of them tells its clients.
fn check_minority(cluster: &Cluster, network: &Network, minority: &[usize]) {
    let addresses = cluster.addresses();
    let majority = Vec::from_iter((0..addresses.len()).filter(|node| !minority.contains(node)));
    let expected = BTreeSet::from_iter(majority.iter().map(|&node| addresses[node].clone()));
    let mut watcher = RespClient::to(&addresses[minority[0]]);
    wait_master(cluster, &mut watcher);
    for &one in minority {
        for &other in &majority {
            network.cut(one, other, Cut::Stall);
            network.cut(other, one, Cut::Stall);
        }
    }

    for sentinel in minority.iter().map(|&node| &addresses[node]) {
        // Lettuce opens a connection for each question.
        eventually("the voters of the majority are named in turn", || {
            let named = majority.iter().filter_map(|_| named_on(&mut RespClient::to(sentinel)));
            let named = BTreeSet::from_iter(named);
            if named == expected { Ok(()) } else { Err(format!("{named:?}")) }
        });

        // With `ReadFrom`, it asks for the record, and skips a master that is down.
        let master = record(&ask(sentinel, "SENTINEL MASTER mymaster"));
        assert_eq!(master["flags"], "master");
        eventually("the named voter takes a write", || {
            let reply = ask(&address_in(&master), "SET key value").text();
            if reply == "+OK" { Ok(()) } else { Err(reply) }
        });

        // This sends redis-py to its next sentinel, which knows the master.
        assert_eq!(ask(sentinel, "SENTINEL MASTERS").text(), "*[]");
    }

    // Redisson asks on one connection every second, and would change its master each time.
    assert_eq!(named_on(&mut watcher), None);
    let mut late_watcher = RespClient::to(&addresses[minority[0]]);
    assert!(named_on(&mut late_watcher).is_some());
    assert_eq!(named_on(&mut late_watcher), None);
}

/// Starts voters, and returns the number of their master too.
fn start(count: usize) -> (Cluster, Network, usize) {
    let (cluster, network) = Network::around(count, &[]);
    cluster.wait_caught_up();
    let master = wait_master(&cluster, &mut RespClient::to(&cluster.nodes[0].address));
    (cluster, network, master)
}

#[test]
fn a_follower_that_is_cut_off_names_the_other_voters() {
    let (cluster, network, master) = start(3);
    check_minority(&cluster, &network, &[(master + 1) % 3]);
}

#[test]
fn a_master_that_is_cut_off_names_the_other_voters() {
    let (cluster, network, master) = start(3);
    check_minority(&cluster, &network, &[master]);
}

#[test]
fn a_minority_of_two_names_the_voters_of_the_majority() {
    let (cluster, network, master) = start(5);
    check_minority(&cluster, &network, &[master, (master + 1) % 5]);
}
