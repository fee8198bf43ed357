//! Passwords, users and permissions, with real processes and in all four protocols.

mod client_certificates;
mod connections;
mod door;
mod enabling_auth;
mod guards;
pub mod node_key;
mod own_password;
mod permissions;
mod protected_mode;
mod renewals;
pub mod requirepass;
pub mod sealing;
mod sentinel_guests;
mod strangers;
mod tls;

use connections::Resp;

use crate::support::processes::{Cluster, Node, eventually};

/// Gives a node a password for its next start.
pub fn give_password(node: &mut Node, password: &str) {
    let file = node.data_dir.with_extension("password");
    std::fs::write(&file, format!("{password}\n")).unwrap();
    node.flags.retain(|flag| !flag.starts_with("--password-file"));
    node.flags.push(format!("--password-file={}", file.display()));
}

/// Starts a single node with the password `sesame`.
fn node_with_auth(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::empty(flags);
    cluster.add();
    give_password(&mut cluster.nodes[0], "sesame");
    cluster.nodes[0].start();
    admin(&cluster.nodes[0]).expect("DBSIZE => :0");
    cluster
}

/// Starts three nodes without authentication, and then enables it with the password `sesame`. The
/// first node is the leader.
fn cluster_with_auth(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::of(3, flags);
    let leader = cluster.wait_leader();
    cluster.nodes.swap(0, leader);
    Resp::to(&cluster.nodes[0]).expect("ACL SETUSER default >sesame => +OK");
    cluster.nodes.iter().for_each(|node| Resp::to(node).expect("GET k => -NOAUTH"));
    cluster
}

fn admin(node: &Node) -> Resp {
    let mut client = Resp::to(node);
    client.expect("AUTH default sesame => +OK");
    client
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text:?}");
}

/// Waits until a text contains `part`.
fn wait_for(part: &str, mut text: impl FnMut() -> String) {
    eventually(part, || match text() {
        text if text.contains(part) => Ok(()),
        text => Err(text),
    });
}
