//! Routine work on certificates locks no client out, or says that it will.

use std::fs;

use super::client_certificates::{APP, cachecli, prepare, wait_voters};
use super::{assert_has, wait_for};
use crate::support::processes::{Cluster, Node, eventually};

#[test]
fn cert_keeps_the_hosts_or_warns_and_warns_of_another_ca() {
    let mut cluster = Cluster::empty(&[]);
    cluster.add();
    let cert = |names: &str| cachecli(&cluster, &format!("cert {names}"), 0);

    for names in ["node=Cache.example,10.0.0.1,0::2", "node=cache.example,10.0.0.1,::2", "node"] {
        let said = cert(names);
        assert!(said.contains("10.0.0.1") && !said.contains("warning"), "{names}: {said}");
    }
    assert_has(&cert("node=cache.example,::2"), "drops the hosts 10.0.0.1, so");

    for name in ["ca.crt", "ca.key"] {
        fs::remove_file(cluster.dir.path().join("certs").join(name)).unwrap();
    }
    assert_has(&cert("--client app"), "is a new CA");
    assert_has(&cert("node"), "isn't their CA");
    assert!(!cert("node").contains("warning"));
}

/// Follows "Replacing a CA" in the manual.
#[test]
fn a_ca_is_replaced_while_clients_connect() {
    let mut cluster = prepare(2, &["--peer-tls=only"]);
    let list = cluster.addresses();
    cluster.nodes.iter_mut().for_each(|node| node.join.clone_from(&list));
    cluster.nodes.iter_mut().for_each(Node::start_afresh);
    (0..2).for_each(|node| wait_voters(&cluster, node, 2));

    let host = list[0].split(':').next().unwrap();
    cachecli(&cluster, &format!("cert node={host} --days 99 --dir new"), 0);
    let read = |name: &str| fs::read_to_string(cluster.dir.path().join(name)).unwrap();
    let steps = [
        vec![("nodes/ca.crt", read("nodes/ca.crt") + &read("new/ca.crt"))],
        vec![("nodes/node.crt", read("new/node.crt")), ("nodes/node.key", read("new/node.key"))],
        vec![("nodes/ca.crt", read("new/ca.crt"))],
    ];

    for (number, files) in steps.into_iter().enumerate() {
        for (name, content) in files {
            fs::write(cluster.dir.path().join(name), content).unwrap();
        }
        for node in &cluster.nodes {
            let loads = || node.log().matches("loaded the new TLS certificate").count();
            wait_for("true", || (loads() > number).to_string());
        }
        cachecli(&cluster, &format!("{APP} set k v"), 0);
    }

    // A new link has to work too.
    cluster.nodes[1].restart();
    wait_voters(&cluster, 1, 2);
    eventually("a clean status", || {
        let status = cachecli(&cluster, &format!("{APP} status"), 0);
        let is_clean = status.contains("certificates: node1 9") && !status.contains("warning");
        if is_clean { Ok(()) } else { Err(status) }
    });
}
