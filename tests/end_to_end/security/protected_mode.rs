//! A node without a password refuses other machines, but never loses its vote over that.

use std::fs;

use crate::support::processes::machines::{Machine, Network};
use crate::support::processes::{Cluster, Node, eventually};

const OPT_OUT: (&str, &str) = ("CACHED_PROTECTED_MODE", "no");
const CLI: &str = "--addr 127.0.0.1:3001";
const RESP_PING: &str = r"*1\r\n$4\r\nPING\r\n";

/// Waits until the first line of the reply to these bytes begins as expected.
fn wait_reply(from: Machine, address: &str, bytes: &str, start: &str) {
    eventually(&format!("{address} answers {start}"), || {
        let line = from.lines(address, bytes, 1)?;
        if line.starts_with(start) { Ok(()) } else { Err(line) }
    });
}

fn http_get(path: &str) -> String {
    format!(r"GET {path} HTTP/1.0\r\n\r\n")
}

/// Returns the option that logs in with the password `sesame`.
fn login(cluster: &Cluster) -> String {
    let file = cluster.dir.path().join("password");
    fs::write(&file, "sesame").unwrap();
    format!("--password-file {}", file.display())
}

/// Follows the advice of the refusal, on the machine of a member.
fn require_password(machine: Machine, login: &str) {
    machine.wait_cli(&format!("{CLI} {login} passwd --watch=1ms"), "The password");
    machine.wait_cli(&format!("{CLI} {login} passwd --require --force"), "have to log in");
}

/// Starts a cluster without authentication that serves all machines.
fn start_open(machines: [Machine; 3]) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    for machine in machines {
        let node = cluster.add_on(machine);
        node.join = Vec::from(machines.map(|machine| machine.at(3001)));
        node.start_with_variables(&[OPT_OUT]);
    }
    for machine in machines {
        wait_reply(machines[0], &machine.at(3001), RESP_PING, "+PONG");
    }
    cluster
}

#[test]
fn a_node_without_a_password_refuses_other_machines_at_all_ports_and_in_all_protocols() {
    let Some((_network, [own, other])) = Network::of() else { return };
    let ports = ["--listen-cluster=:5001", "--listen-sentinel=:26379", "--listen-cashe=:6001"];
    let mut cluster = Cluster::empty(&ports);
    let login = login(&cluster);
    let node = cluster.add_on(own);
    node.flags.push("--monitoring=open".to_owned());
    node.start_afresh();
    own.wait_cli(&format!("{CLI} set card 4711"), "OK");
    own.wait_cli(&format!("{CLI} status"), "notice: node1: this node refuses other machines");

    let has_ipv6 = own.lines("[::1]:3001", RESP_PING, 1).is_ok();
    for host in ["192.0.2.1", "[2001:db8::1]"].into_iter().take(if has_ipv6 { 2 } else { 1 }) {
        let at = |port: u16| format!("{host}:{port}");
        for port in [3001, 5001, 26379, 6001] {
            wait_reply(own, &at(port), RESP_PING, "+PONG");
            wait_reply(other, &at(port), RESP_PING, "-DENIED");
            wait_reply(other, &at(port), r"GET card\n", "-DENIED");
            wait_reply(other, &at(port), &http_get("/v1/keys/card"), "HTTP/1.1 403");
            let said = other.cli(&format!("--addr {} --timeout-ms 1000 get card", at(port)));
            assert!(said.clone().unwrap_err().contains("DENIED"), "{port}: {said:?}");
        }
        for probe in ["/health", "/ready", "/metrics"] {
            wait_reply(other, &at(3001), &http_get(probe), "HTTP/1.1 200");
        }
    }

    // A password opens the node without a restart, and its removal closes it again.
    require_password(own, &login);
    other.wait_cli(&format!("--addr {} {login} get card", own.at(3001)), "4711");
    own.wait_cli(&format!("{CLI} {login} acl setuser default nopass"), "");
    wait_reply(other, &own.at(3001), RESP_PING, "-DENIED");

    node.kill9();
    node.start_with_variables(&[OPT_OUT]);
    other.wait_cli(&format!("--addr {} get card", own.at(3001)), "4711");
    node.wait_log("other machines reach the keys without a login");
}

#[test]
fn a_start_like_redis_is_protected_unless_its_setting_or_the_variable_says_no() {
    let Some((_network, [own, other])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&["--appendonly=yes"]);
    let node = cluster.add_on(own);
    node.peer_address.clear();
    let flags = node.flags.clone();
    for (flag, variables, reply) in [
        (None, &[][..], "-DENIED"),
        (None, &[OPT_OUT], "+PONG"),
        (Some("--protected-mode=no"), &[], "+PONG"),
        (Some("--protected-mode=yes"), &[OPT_OUT], "-DENIED"),
        (Some("--requirepass=sesame"), &[], "-NOAUTH"),
    ] {
        node.flags = flags.iter().cloned().chain(flag.map(str::to_owned)).collect();
        node.start_with_variables(variables);
        wait_reply(other, &own.at(3001), RESP_PING, reply);
        node.kill9();
    }

    node.start_with_variables(&[("CACHED_PROTECTED_MODE", "off")]);
    assert!(!node.wait_for_end().success() && node.log().contains("neither yes nor no"));
}

#[test]
fn nodes_of_one_machine_form_a_cluster_on_all_addresses_and_are_ready() {
    let Some((_network, [own])) = Network::of() else { return };
    let mut cluster = Cluster::empty(&[]);
    cluster.add_on(own).start_afresh();
    for (number, first) in [(2, own.at(3001)), (3, ":3001".to_owned())] {
        let node = cluster.add_on(own);
        node.address = format!(":300{number}");
        node.peer_address = format!(":400{number}");
        node.join = vec![first];
        node.start();
    }
    for port in 3001..=3003 {
        wait_reply(own, &own.at(port), RESP_PING, "+PONG");
    }
}

#[test]
fn an_open_cluster_keeps_its_quorum_in_protected_mode_until_a_password_ends_that() {
    let Some((_network, [a, b, c, outside])) = Network::of() else { return };
    let mut cluster = start_open([a, b, c]);
    let login = login(&cluster);

    // The first restart stops the steps of the manual.
    cluster.nodes[0].restart();
    a.wait_cli(&format!("{CLI} set key value"), "OK");
    wait_reply(outside, &a.at(3001), RESP_PING, "-DENIED");
    wait_reply(a, &a.at(3001), RESP_PING, "-MASTERDOWN this node is in protected mode");
    wait_reply(a, &a.at(3001), &http_get("/ready"), "HTTP/1.1 503");
    let said = a.cli(&format!("{CLI} --timeout-ms 1000 ping")).unwrap_err();
    assert!(said.contains("protected mode"), "{said}");
    cluster.nodes[0].wait_log("this node is in protected mode");
    for machine in [a, b] {
        let said = machine.cli(&format!("{CLI} can-stop node2")).unwrap_err();
        assert!(said.contains("would stop") && said.contains("protected mode"), "{said}");
    }

    cluster.nodes.iter_mut().for_each(Node::restart);
    for machine in [a, b, c] {
        machine.wait_cli(&format!("{CLI} set key other"), "OK");
        wait_reply(outside, &machine.at(3001), RESP_PING, "-DENIED");
    }

    let newcomer = cluster.add_on(outside);
    newcomer.join = vec![a.at(3001)];
    for role in [None, Some("--read-replica".to_owned())] {
        newcomer.flags.extend(role);
        let refusals = newcomer.log().matches("CACHED_PROTECTED_MODE=no instead").count();
        newcomer.start_with_variables(&[OPT_OUT]);
        eventually("the node logs the refusal", || {
            let log = newcomer.log();
            let is_new = log.matches("CACHED_PROTECTED_MODE=no instead").count() > refusals;
            if is_new { Ok(()) } else { Err(log) }
        });
        newcomer.kill9();
    }
    assert!(!a.wait_cli(&format!("{CLI} members"), "node3").contains("node4"));

    require_password(b, &login);
    for machine in [a, b, c] {
        outside.wait_cli(&format!("--addr {} {login} ping", machine.at(3001)), "PONG");
    }
}

#[test]
fn a_member_without_a_leader_is_protected_unless_its_log_requires_a_password() {
    let Some((_network, [a, b, c])) = Network::of() else { return };
    let mut cluster = start_open([a, b, c]);
    let login = login(&cluster);
    let start_first_alone = |cluster: &mut Cluster| {
        a.wait_cli(&format!("{CLI} {login} set key value"), "OK");
        a.wait_cli(&format!("{CLI} {login} get key"), "value");
        cluster.nodes.iter_mut().for_each(Node::kill9);
        cluster.nodes[0].start();
        eventually("the node answers", || b.lines(&a.at(3001), RESP_PING, 1))
    };

    require_password(a, &login);
    let first_reply = start_first_alone(&mut cluster);
    assert!(first_reply.starts_with("-NOAUTH"), "{first_reply}");

    cluster.nodes[1..].iter_mut().for_each(Node::start);
    a.wait_cli(&format!("{CLI} {login} acl setuser default nopass"), "");
    let first_reply = start_first_alone(&mut cluster);
    assert!(first_reply.starts_with("-DENIED"), "{first_reply}");
}
