//! After a slip in a node's settings, the status or the log shows the guard that is gone.

use std::fs;

use super::client_certificates::{APP, cachecli, prepare, wait_voters};
use super::connections::Resp;
use super::{assert_has, give_password, node_with_auth, wait_for};
use crate::support::processes::{Cluster, Node, eventually};

fn assert_clean(status: &str) {
    assert!(!status.contains("warning") && !status.contains("notice"), "{status}");
}

/// Waits until the status has no line with this text.
fn wait_without(text: &str, mut status: impl FnMut() -> String) {
    eventually(text, || match status() {
        status if status.contains(text) => Err(status),
        _ => Ok(()),
    });
}

/// Starts nodes with a password that bootstrap one cluster.
fn start_all(cluster: &mut Cluster) {
    let list = cluster.addresses();
    for node in &mut cluster.nodes {
        give_password(node, "sesame");
        node.join.clone_from(&list);
    }
    cluster.nodes.iter_mut().for_each(Node::start_afresh);
    (0..list.len()).for_each(|node| wait_voters(cluster, node, list.len()));
}

fn status(cluster: &Cluster) -> String {
    cachecli(cluster, &format!("CACHECLI_PASSWORD=sesame {APP} status"), 0)
}

#[test]
fn a_member_that_lacks_a_guard_is_named_and_fires_no_alert() {
    let mut cluster = prepare(3, &["--peer-tls=only", "--tls=only"]);
    start_all(&mut cluster);
    wait_without("warning", || status(&cluster));
    let before = status(&cluster);
    assert_clean(&before);
    assert_has(&before, "guards: --tls only, --peer-tls only, --tls-ca, --tls-client-ca\n");

    cluster.nodes[2].flags.retain(|flag| !flag.starts_with("--tls-client-ca"));
    cluster.nodes[2].restart();
    wait_voters(&cluster, 2, 3);
    let warning = "differ in --tls-client-ca, which is set at node1, node2, but not at node3";
    wait_for(warning, || status(&cluster));

    let json =
        cachecli(&cluster, &format!("CACHECLI_PASSWORD=sesame {APP} --output json status"), 0);
    let mut documents = serde_json::Deserializer::from_str(&json).into_iter::<serde_json::Value>();
    let rows = documents.next().unwrap().unwrap();
    assert_eq!([0, 2].map(|node| &rows[node]["guards"]["tls_client_ca"]), [true, false]);
    assert!(!rows[2]["warnings"].to_string().contains("client-ca"), "{json}");
}

#[test]
fn a_certificate_that_expires_soon_has_a_notice_until_it_is_renewed() {
    let mut cluster = prepare(1, &["--peer-tls=only"]);
    cachecli(&cluster, "cert node --days 20 --dir nodes", 0);
    cluster.nodes[0].start_afresh();
    wait_voters(&cluster, 0, 1);
    wait_for("notice: node1: this node's TLS certificate expires", || status(&cluster));
    assert!(!status(&cluster).contains("warning"));

    cachecli(&cluster, "cert node --dir nodes", 0);
    wait_without("notice", || status(&cluster));
}

#[test]
fn failed_logins_are_logged_with_their_address_but_not_each_one() {
    let cluster = node_with_auth(&[]);
    let node = &cluster.nodes[0];
    let mut client = Resp::to(node);
    client.expect("AUTH secret-in-the-wrong-place x => -WRONGPASS");
    node.wait_log("has failed to log in as an unknown user");

    eventually("failures are left out", || {
        client.expect("AUTH default guess => -WRONGPASS");
        if node.log().contains("weren't logged") { Ok(()) } else { Err(node.log()) }
    });
    let log = node.log();
    let line = log.lines().find(|line| line.contains("as the user \"default\"")).unwrap();
    assert_has(line, "client 127.");
    assert!(!log.contains("secret-in") && !log.contains("guess"), "{log}");
}

#[test]
fn old_copies_cause_a_notice_and_then_a_warning_until_they_are_deleted() {
    let cluster = Cluster::of(2, &[]);
    let status = || cachecli(&cluster, "status", 0);
    let old = |number: u8| cluster.nodes[1].data_dir.join(format!("old-{number}"));

    fs::create_dir(old(1)).unwrap();
    wait_for("notice: node2: this node can repair itself only once more", status);
    fs::create_dir(old(2)).unwrap();
    wait_for("warning: node2: this node can't repair itself any more", status);

    [1, 2].into_iter().for_each(|number| fs::remove_dir(old(number)).unwrap());
    wait_without("repair", status);
}

#[test]
fn nodes_that_got_one_id_form_a_cluster_once_it_is_corrected() {
    let mut cluster = Cluster::empty(&[]);
    (0..3).for_each(|_| _ = cluster.add());
    let list = cluster.addresses();
    for node in &mut cluster.nodes {
        node.name = "node1".to_owned();
        node.join.clone_from(&list);
        node.start();
    }
    let identities =
        [1, 2].map(|node| cluster.nodes[node].wait_warning("are called \"node1\"").node);

    // A node whose name is its address gets no --id.
    for (node, name) in [(1, list[1].as_str()), (2, "node3")] {
        cluster.nodes[node].name = name.to_owned();
        cluster.nodes[node].restart();
    }
    (0..3).for_each(|node| cluster.wait_voter(node));
    let members = cluster.user().status().unwrap().members;
    assert!(members.iter().all(|member| !identities.contains(&member.node)), "{members:?}");
    assert!(cluster.nodes.iter().all(|node| node.count_set_aside() == 0));

    // A member has stored entries, so it keeps its name.
    cluster.nodes[2].name = "other".to_owned();
    cluster.nodes[2].restart();
    assert_eq!(cluster.nodes[2].wait_for_end().code(), Some(1));
    cluster.nodes[2].wait_log("belongs to node \"node3\"");
}
