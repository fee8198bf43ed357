//! Nodes that aren't started like Redis, and whose password their cluster lacks or doesn't require.

use raftcache::request::warnings::Kind;

use super::connections::{Resp, basic, codes, http};
use super::give_password;
use super::node_key::{self, PASSWORD, start_with_auth};
use super::requirepass::{
    add_password, admits, assert_works_in_all_protocols, cli, wait_served, wait_warnings,
};
use crate::support::processes::{Cluster, Node, cached};

fn restart_with(node: &mut Node, password: &str) {
    give_password(node, password);
    node.restart();
}

fn assert_refuses_strangers(node: &Node) {
    Resp::to(node).expect(
        "GET k => -NOAUTH; ACL SETUSER guest on nopass => -NOAUTH; AUTH default guess => -WRONGPASS",
    );
    for login in [String::new(), basic(":guess"), basic("of-a-proxy:guess")] {
        for route in ["GET /v1/keys/k", "GET /status", "GET /metrics", "GET /"] {
            assert_eq!(codes(&http(node, route, &login)), "401", "{route} {login}");
        }
    }
}

#[test]
fn a_single_node_requires_a_password_that_it_gets_after_its_first_start() {
    let mut cluster = Cluster::one(&[]);
    let node = &mut cluster.nodes[0];
    restart_with(node, "sesame");
    assert_refuses_strangers(node);
    node.wait_log("clients have to log in");
    assert_works_in_all_protocols(node, "sesame");

    // The cluster has stored the password.
    node_key::start(node, "");
    assert_refuses_strangers(node);
    wait_warnings(node, "sesame", &[]);
}

#[test]
fn a_single_node_keeps_another_optional_password_and_admits_both() {
    let mut cluster = Cluster::one(&[]);
    let node = &mut cluster.nodes[0];
    add_password(node, "optional", "optional");
    restart_with(node, "sesame");

    for password in ["sesame", "optional"] {
        wait_served(node, password);
    }
    assert_refuses_strangers(node);
    let warning = wait_warnings(node, "sesame", &[Kind::PasswordOnlyHere]);
    assert!(warning.contains("another, optional password works too"), "{warning}");
}

#[test]
fn a_password_guards_only_its_own_member_until_the_advice_is_followed() {
    let mut cluster = Cluster::of(2, &[]);
    restart_with(&mut cluster.nodes[1], "sesame");
    wait_served(&cluster.nodes[1], "sesame");
    assert_refuses_strangers(&cluster.nodes[1]);
    cluster.nodes[0].user().set_patiently("k", "without a password");

    // The cluster stores nothing, even if all members have the same password.
    restart_with(&mut cluster.nodes[0], "sesame");
    for node in &cluster.nodes {
        wait_served(node, "sesame");
        wait_warnings(node, "sesame", &[Kind::PasswordOnlyHere]);
    }
    assert!(cli(&cluster.nodes[0], "sesame", &["status"], 0).contains("login: open"));

    let newcomer = cluster.add_joining();
    cluster.nodes[newcomer].start();
    cluster.nodes[newcomer].wait_log("the member was started with a password");
    restart_with(&mut cluster.nodes[newcomer], "sesame");
    wait_served(&cluster.nodes[newcomer], "sesame");

    add_password(&cluster.nodes[0], "sesame", "sesame");
    cli(&cluster.nodes[0], "sesame", &["passwd", "--require", "--watch=1ms"], 0);
    for node in &cluster.nodes {
        wait_warnings(node, "sesame", &[]);
    }
}

#[test]
fn a_node_with_a_named_user_demands_its_password_for_the_default_user() {
    let mut cluster = Cluster::one(&[]);
    let node = &mut cluster.nodes[0];
    node.flags.push("--user=admin".to_owned());
    restart_with(node, "sesame");

    wait_served(node, "sesame");
    assert_refuses_strangers(node);
    wait_warnings(node, "sesame", &[Kind::PasswordOnlyHere]);
}

#[test]
fn the_password_of_one_shard_locks_no_client_of_another_out() {
    let mut cluster = Cluster::one(&[]);
    let second = cluster.add();
    cluster.nodes[second].flags.push("--shard=b".to_owned());
    cluster.nodes[second].start();
    cluster.nodes[second].wait_log("the cluster has format");
    cli(&cluster.nodes[0], "any", &["shards", "add", "--yes", &cluster.nodes[second].address], 0);

    restart_with(&mut cluster.nodes[0], "sesame");
    wait_served(&cluster.nodes[0], "sesame");
    assert_refuses_strangers(&cluster.nodes[0]);
    wait_warnings(&cluster.nodes[0], "sesame", &[Kind::PasswordOnlyHere]);
    for key in ["a", "b", "c", "d"] {
        cluster.nodes[second].user().set_patiently(key, "value");
    }
}

/// Restarts all nodes with the password that they were first started with.
fn assert_stays_retired(cluster: &mut Cluster, current: &str) {
    for node in &mut cluster.nodes {
        node.restart();
        wait_served(node, current);
    }
    for node in &cluster.nodes {
        wait_warnings(node, current, &[Kind::PasswordUnknown]);
        assert!(!admits(node, PASSWORD));
    }
}

#[test]
fn a_retired_password_stays_retired_although_all_nodes_restart_with_it() {
    for count in [1, 3] {
        let mut cluster = start_with_auth(count);
        add_password(&cluster.nodes[0], PASSWORD, "current");
        // The operator has added the second password, so it causes no warning.
        wait_warnings(&cluster.nodes[0], "current", &[]);
        cli(&cluster.nodes[0], "current", &["passwd", "--retire"], 0);
        assert_stays_retired(&mut cluster, "current");
    }
}

#[test]
fn a_lost_password_stays_lost_after_a_reset_although_all_nodes_restart_with_it() {
    for count in [1, 3] {
        let mut cluster = start_with_auth(count);
        let node = &mut cluster.nodes[0];
        node.kill9();
        let mut reset = cached();
        reset.args(["reset-password", "--data-dir"]).arg(&node.data_dir);
        assert!(reset.env("CACHED_PASSWORD", "current").output().unwrap().status.success());

        node.start();
        wait_served(node, "current");
        assert_stays_retired(&mut cluster, "current");
    }
}

#[test]
fn the_steps_of_the_manual_turn_authentication_on_without_a_refused_request() {
    let mut cluster = Cluster::of(3, &[]);
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(Resp::to));
    let mut expect = |steps| clients.iter_mut().for_each(|client| client.expect(steps));

    add_password(&cluster.nodes[0], "sesame", "sesame");
    expect("SET k v => +OK; AUTH sesame => +OK; GET k => $v");
    cli(&cluster.nodes[0], "sesame", &["passwd", "--require", "--watch=1ms"], 0);
    expect("SET k w => +OK; GET k => $w");

    for node in &mut cluster.nodes {
        restart_with(node, "sesame");
        wait_served(node, "sesame");
        wait_warnings(node, "sesame", &[]);
    }
}
