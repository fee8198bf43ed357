//! A node that bootstraps a cluster whenever its disk is empty doesn't come to share one with other
//! machines.

use std::fs;

use crate::security::give_password;
use crate::support::processes::machines::{Machine, Network};
use crate::support::processes::{Cluster, Node, eventually};

const CLI: &str = "--addr 127.0.0.1:3001";
const ADVICE: &str = "with --join and the client addresses of all nodes, or with --bootstrap never";
const NEVER: &str = "--bootstrap=never";

/// The start of a command line that logs in with the password of a node.
fn cli_of(node: &Node) -> String {
    format!("{CLI} --password-file {}", node.data_dir.with_extension("password").display())
}

/// Adds a node with a password.
fn add_closed(cluster: &mut Cluster, machine: Machine) -> &mut Node {
    let node = cluster.add_on(machine);
    give_password(node, "sesame");
    node
}

/// Starts a single node as the manual says, and then opens its peer port. It has the key `lock`.
fn start_single(cluster: &mut Cluster, machine: Machine) -> String {
    let node = add_closed(cluster, machine);
    node.peer_address = "127.0.0.1:4001".to_owned();
    node.start_afresh();
    let cli = cli_of(node);
    machine.wait_cli(&format!("{cli} set lock alice"), "OK");

    node.peer_address = ":4001".to_owned();
    node.restart();
    machine.wait_cli(&format!("{cli} get lock"), "alice");
    cli
}

fn wait_voters(machine: Machine, cli: &str, count: usize) {
    eventually("all are voters", || {
        let members = machine.cli(&format!("{cli} members"))?;
        if members.matches("voter").count() == count { Ok(()) } else { Err(members) }
    });
}

fn assert_refuses_to_start(node: &mut Node, variables: &[(&str, &str)]) {
    let before = node.log().len();
    node.start_with_variables(variables);
    assert!(!node.wait_for_end().success());
    let said = node.log().split_off(before);
    assert!(said.contains("--join") && said.contains("--peer-listen 127.0.0.1:"), "{said}");
    assert!(!node.data_dir.join("identity").exists());
}

#[test]
fn an_empty_node_without_a_list_starts_only_with_a_peer_port_on_loopback() {
    let Some((_network, [machine])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let node = add_closed(&mut cluster, machine);
    for address in [":4001", "192.0.2.1:4001", "127.0.0.1:4001,192.0.2.1:4001"] {
        node.peer_address = address.to_owned();
        assert_refuses_to_start(node, &[]);
    }

    node.peer_address = "localhost:4001".to_owned();
    assert_refuses_to_start(node, &[("CACHED_PEER_ADVERTISE", "cache1:4001")]);
    node.start_afresh();
    machine.wait_cli(&format!("{} set key value", cli_of(node)), "OK");
}

#[test]
fn a_single_container_starts_with_the_peer_port_of_the_image_unless_it_advertises_that() {
    const IMAGE: (&str, &str) = ("RAFTCACHE_IMAGE_PEER_LISTEN", ":4001");
    let Some((_network, [machine, other])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let node = add_closed(&mut cluster, machine);
    assert_refuses_to_start(node, &[IMAGE]);

    node.peer_address.clear();
    assert_refuses_to_start(node, &[IMAGE, ("CACHED_PEER_LISTEN", ":4001")]);
    assert_refuses_to_start(node, &[IMAGE, ("CACHED_PEER_ADVERTISE", "192.0.2.1:4001")]);
    for like_redis in [None, Some("--appendonly=yes".to_owned())] {
        node.flags.extend(like_redis);
        node.start_with_variables(&[IMAGE]);
        machine.wait_cli(&format!("{} set key value", cli_of(node)), "OK");
        let reply = other.lines(&machine.at(4001), r"GET some-key-of-a-client\r\n", 1).unwrap();
        assert!(reply.starts_with("-ERR"), "{reply}");
        node.kill9();
        fs::remove_dir_all(&node.data_dir).unwrap();
    }
}

#[test]
fn a_node_of_another_machine_learns_that_the_first_nodes_peer_port_is_on_loopback() {
    let Some((_network, machines @ [a, b, _])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let first = add_closed(&mut cluster, a);
    first.peer_address = "127.0.0.1:4001".to_owned();
    first.start_afresh();
    let cli = cli_of(first);
    a.wait_cli(&format!("{cli} set lock alice"), "OK");

    // At that address, the second node would reach its own peer port.
    let list = Vec::from([a, b].map(|machine| machine.at(3001)));
    for (machine, join) in machines[1..].iter().zip([&list[..], &list[..1]]) {
        let node = add_closed(&mut cluster, *machine);
        node.join = join.to_vec();
        node.start();
        node.wait_log("restart that node with --peer-listen :4001, and with the --join list");
    }

    cluster.nodes[0].peer_address = ":4001".to_owned();
    cluster.nodes[0].join = list;
    cluster.nodes[0].restart();
    wait_voters(a, &cli, 3);
}

#[test]
fn a_single_node_grows_only_with_the_list_and_then_grants_no_lock_after_the_loss_of_its_disk() {
    let Some((_network, machines @ [a, b, _])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let cli = start_single(&mut cluster, a);
    let list = Vec::from(machines.map(|machine| machine.at(3001)));
    for machine in &machines[1..] {
        let node = add_closed(&mut cluster, *machine);
        node.join.clone_from(&list);
        node.start();
    }
    cluster.nodes[1].wait_log(ADVICE);
    assert!(!a.cli(&format!("{cli} members")).unwrap().contains("node2"));

    cluster.nodes[0].join = list;
    cluster.nodes[0].restart();
    wait_voters(a, &cli, 3);
    b.wait_cli(&format!("{cli} members"), &a.at(4001));

    cluster.nodes.iter_mut().for_each(Node::kill9);
    fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("waiting for a cluster");
    let said = a.cli(&format!("{cli} --timeout-ms 5000 call set lock bob NX")).unwrap_err();
    assert!(said.contains("leader"), "{said}");

    cluster.nodes[1..].iter_mut().for_each(Node::start);
    b.wait_cli(&format!("{cli} get lock"), "alice");
}

#[test]
fn members_correct_their_loopback_addresses_once_another_machine_has_joined() {
    let Some((_network, [a, b])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let cli = start_single(&mut cluster, a);
    let neighbour = add_closed(&mut cluster, a);
    neighbour.address = ":3002".to_owned();
    neighbour.peer_address = ":4002".to_owned();
    neighbour.join = vec!["127.0.0.1:3001".to_owned()];
    neighbour.start();
    wait_voters(a, &cli, 2);
    a.wait_cli(&format!("{cli} members"), "127.0.0.1:4002");

    let remote = add_closed(&mut cluster, b);
    remote.join = vec![a.at(3001)];
    remote.start();
    wait_voters(a, &cli, 3);
    // A follower connects to a new member only when it leads.
    for (name, port) in [("node2", 4002), ("node1", 4001)] {
        a.wait_cli(&format!("{cli} transfer {name}"), "");
        a.wait_cli(&format!("{cli} members"), &a.at(port));
    }
}

#[test]
fn a_voter_without_a_list_warns_and_is_repaired_but_does_not_start_empty() {
    let Some((_network, [a, b, c])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let cli = start_single(&mut cluster, a);
    cluster.nodes[0].flags.push(NEVER.to_owned());
    cluster.nodes[0].restart();
    for machine in [b, c] {
        let node = add_closed(&mut cluster, machine);
        node.join = vec![a.at(3001)];
        node.start();
    }
    wait_voters(a, &cli, 3);

    // Version 0.8 has formed such clusters.
    let first = &mut cluster.nodes[0];
    first.flags.retain(|flag| flag != NEVER);
    first.restart();
    a.wait_cli(&format!("{cli} status"), "--join names no majority");

    first.kill9();
    b.wait_cli(&format!("{cli} set key value"), "OK");
    let identity = first.data_dir.join("identity");
    let mut bytes = fs::read(&identity).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(identity, bytes).unwrap();
    first.start();
    first.wait_log("the old data directory is");
    a.wait_cli(&format!("{cli} get lock"), "alice");

    first.kill9();
    fs::remove_dir_all(&first.data_dir).unwrap();
    assert_refuses_to_start(first, &[]);
}

#[test]
fn a_rebuilt_member_returns_to_a_first_node_that_is_alone_meanwhile() {
    let Some((_network, [a, b])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let cli = start_single(&mut cluster, a);
    let node = add_closed(&mut cluster, b);
    node.join = vec![a.at(3001)];
    node.flags.push("--rebuild".to_owned());
    node.start();
    wait_voters(a, &cli, 2);
}

#[test]
fn join_adds_a_node_of_another_machine_once_neither_bootstraps_by_itself() {
    let Some((_network, [a, b])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let cli = start_single(&mut cluster, a);
    let node = add_closed(&mut cluster, b);
    node.peer_address = "127.0.0.1:4001".to_owned();
    node.start_afresh();
    b.wait_cli(&format!("{cli} status"), "leader");
    node.peer_address = ":4001".to_owned();
    node.restart();
    b.wait_cli(&format!("{cli} status"), "leader");

    let in_text = || {
        let lines = format!(r"AUTH default sesame\nJOIN node2 {}\nQUIT\n", b.at(4001));
        a.lines(&a.at(3001), &lines, 2).unwrap()
    };
    let in_binary = || a.cli(&format!("{cli} join node2 {}", b.at(4001)));
    for (number, machine, reason) in [(0, a, ADVICE), (1, b, "restart it with --join")] {
        for said in [in_binary().unwrap_err(), in_text()] {
            assert!(said.contains(reason), "{said}");
        }
        cluster.nodes[number].flags.push(NEVER.to_owned());
        cluster.nodes[number].restart();
        machine.wait_cli(&format!("{cli} ping"), "PONG");
    }

    eventually("the node is added", in_binary);
    assert_eq!(in_text(), "Success\nSuccess\n");
    b.wait_cli(&format!("{cli} get lock"), "alice");
}

#[test]
fn a_single_node_takes_a_shard_of_another_machine_once_it_does_not_bootstrap_by_itself() {
    let Some((_network, [a, b])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    let cli = start_single(&mut cluster, a);
    let node = add_closed(&mut cluster, b);
    node.flags.push("--shard=b".to_owned());
    node.start_afresh();
    node.wait_log("the cluster has format");

    let add = format!("{cli} shards add --yes {}", b.at(3001));
    let said = a.cli(&add).unwrap_err();
    assert!(said.contains(ADVICE), "{said}");

    cluster.nodes[0].flags.push(NEVER.to_owned());
    cluster.nodes[0].restart();
    a.wait_cli(&format!("{cli} members"), &a.at(4001));
    a.wait_cli(&add, "2 shards");
    b.wait_cli(&format!("{cli} get lock"), "alice");
}
