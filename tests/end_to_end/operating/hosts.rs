//! What a node does for the places where it runs: containers, collectors of logs, and monitoring.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::disks::disasters::shell;
use crate::shards::Shards;
use crate::support::processes::{Cluster, Node, eventually};

fn http_get(node: &Node, path: &str) -> Result<String, String> {
    let mut response = String::new();
    let ask = |mut stream: TcpStream| {
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)
    };
    TcpStream::connect(&node.address).and_then(ask).map_err(|error| error.to_string())?;
    Ok(response)
}

fn wait_for(node: &Node, path: &str, text: &str) {
    eventually(text, || {
        http_get(node, path).and_then(|got| if got.contains(text) { Ok(()) } else { Err(got) })
    });
}

/// Lets a node advertise a port at which nothing listens.
fn hide_address(node: &mut Node) {
    node.flags.push(format!("--advertise={}", node.address.replace(":3", ":23")));
}

#[test]
fn a_status_from_outside_the_network_shows_what_the_reached_node_knows() {
    let mut cluster = Cluster::of(3, &[]);
    for number in 0..3 {
        hide_address(&mut cluster.nodes[number]);
        cluster.nodes[number].restart();
        cluster.wait_serving(number);
    }
    let wait_for_roles = |cluster: &Cluster, expected: &str| {
        eventually(expected, || {
            let said = shell(cluster, "cachecli status || echo unhealthy", 0);
            let rows = said.lines().filter(|line| line.starts_with("node") && line.contains(":23"));
            let mut roles = Vec::from_iter(rows.filter_map(|row| row.split_whitespace().nth(3)));
            roles.sort();
            let is_expected = roles.join(" ") == expected && !said.contains("unhealthy");
            if is_expected { Ok(said) } else { Err(said) }
        })
    };
    let said = wait_for_roles(&cluster, "follower follower leader");
    assert!(said.contains("what node1 knows"), "{said}");
    let complete = shell(&cluster, "cachecli --addr $1,$2,$3 status", 0);
    assert!(!complete.contains("knows") && !complete.contains("unreachable"), "{complete}");
    let refusal = shell(&cluster, "cachecli can-stop node2", 4);
    assert!(refusal.contains("name them all in --addr"), "{refusal}");
    shell(&cluster, "cachecli --addr $1,$2,$3 can-stop node2 --wait 60", 0);
    cluster.nodes[2].kill9();
    wait_for_roles(&cluster, "follower leader unreachable");
}

#[test]
fn from_outside_a_restricted_user_sees_all_shards_or_the_permission_that_it_lacks() {
    let mut shards = Shards::start_prepared(2, 2, &[], hide_address);
    shards.add(1);
    for user in ["viewer +info +leader", "lister +leader", "planner +shards"] {
        let create = format!("echo 'acl setuser {user} on >secret' | cachecli");
        shell(&shards.all, &format!("echo secret >password && {create}"), 0);
    }
    let as_user = |user: &str, command: &str| {
        format!("cachecli --user {user} --password-file password {command}")
    };
    let wait_until_said = |shards: &Shards, line: &str, texts: &[&str]| {
        eventually(line, || {
            let said = shell(&shards.all, &format!("{line}; echo exit $?"), 0);
            let words = Vec::from_iter(said.split_whitespace()).join(" ");
            if texts.iter().all(|text| words.contains(text)) { Ok(()) } else { Err(said) }
        })
    };
    let status = as_user("viewer", "status");
    let table = as_user("planner", "shards");
    wait_until_said(&shards, &status, &[":23", "unknown", "what node1 knows", "exit 0"]);
    shards.says(&as_user("lister", "status"), 4, "NOPERM");
    shards.says(&as_user("lister", "can-stop node1"), 4, "NOPERM");
    wait_until_said(&shards, &table, &["b active 8192 2 0 ", "--addr knows", "exit 0"]);

    // The first shard loses its majority. Each shard still has a node that knows about the other.
    shards.all.nodes[1].kill9();
    let at_second = as_user("viewer", "--addr $3 status");
    wait_until_said(&shards, &at_second, &["unreachable", "exit 4"]);
    for node in ["$1", "$3"] {
        let table = as_user("planner", &format!("--addr {node} shards"));
        wait_until_said(&shards, &table, &["first down", "b active", "exit 4"]);
    }
}

#[test]
fn a_dead_peer_keeps_no_node_from_being_ready_for_a_rolling_update() {
    let mut cluster = Cluster::of(3, &[]);
    cluster.nodes.iter().for_each(|node| wait_for(node, "/ready?reached", " 200 "));
    cluster.nodes[2].kill9();
    cluster.nodes[1].restart();
    cluster.nodes[..2].iter().for_each(|node| wait_for(node, "/ready?reached", " 200 "));
}

#[test]
fn each_line_of_the_log_can_be_json_also_the_last_one() {
    let mut cluster = Cluster::one(&["--log-format=json"]);
    cluster.nodes[0].sigterm();
    std::fs::write(cluster.nodes[0].data_dir.join("identity"), "damaged").unwrap();
    cluster.nodes[0].start();
    assert!(!cluster.nodes[0].wait_for_end().success());
    let log = cluster.nodes[0].log();
    let lines =
        Vec::from_iter(log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    assert!(lines.iter().all(|line| line["time"].as_str().unwrap().ends_with('Z')), "{log}");
    assert!(lines[0]["level"] == "info" && lines[lines.len() - 1]["level"] == "error", "{log}");
}

#[test]
fn all_nodes_know_the_time_of_the_last_backup_also_after_a_restart() {
    let mut cluster = Cluster::of(3, &[]);
    let metric = "\nraftcache_last_backup_timestamp_seconds ";
    // An upload that fails makes no backup, as far as the alert is concerned.
    shell(&cluster, "cachecli --addr $2 backup f --upload /dev/null/place", 4);
    shell(&cluster, "cachecli --addr $2 backup f --upload s3bucket/cache", 2);
    wait_for(&cluster.nodes[1], "/metrics", &format!("{metric}0"));
    shell(&cluster, "cachecli --addr $2 backup f", 0);
    wait_for(&cluster.nodes[2], "/metrics", &format!("{metric}1"));
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes.iter().for_each(|node| wait_for(node, "/metrics", &format!("{metric}1")));
}

#[test]
fn a_second_backup_replaces_no_file_that_the_first_still_uploads() {
    let shards = Shards::start(2, 1, &[]);
    shards.add(1);
    // This stand-in for rclone starts the second backup in the middle of the upload.
    let rclone = "ls -i all >before; cachecli backup all; ls -i all >after; exit 1";
    let install =
        format!("mkdir bin && echo '#!/bin/sh\n{rclone}' >bin/rclone && chmod +x bin/rclone");
    shell(&shards.all, &install, 0);
    shards.says("PATH=$PWD/bin:$PATH cachecli backup all --upload s3:cache", 4, "still uses it");
    shell(&shards.all, "cmp before after", 0);
    shards.says("cachecli backup all", 0, "2 shards");
}

#[test]
fn a_failed_upload_keeps_the_temporary_file_of_the_next_backup() {
    let cluster = Cluster::one(&[]);
    // This stand-in for rclone creates the file with which a second backup would begin.
    let rclone = "test -f f && touch f.tmp; exit 1";
    let install =
        format!("mkdir bin && echo '#!/bin/sh\n{rclone}' >bin/rclone && chmod +x bin/rclone");
    shell(&cluster, &install, 0);

    shell(&cluster, "PATH=$PWD/bin:$PATH cachecli backup f --upload s3:cache", 4);
    shell(&cluster, "test -f f.tmp", 0);
}

#[test]
fn each_shard_knows_the_time_of_a_backup_of_all() {
    let shards = Shards::start(2, 1, &[]);
    wait_for(&shards.all.nodes[1], "/metrics", "\nraftcache_shard_unlisted 1");
    shards.says("cachecli --addr $2 backup empty", 0, "0 keys");
    shards.add(1);
    wait_for(&shards.all.nodes[1], "/metrics", "\nraftcache_shard_unlisted 0");
    shards.says("cachecli --addr $2 backup --one-shard one", 0, "alone");
    // Neither of those two has all data.
    wait_for(&shards.all.nodes[1], "/metrics", "\nraftcache_last_backup_timestamp_seconds 0");
    shards.says("cachecli backup all", 0, "2 shards");
    for node in &shards.all.nodes {
        wait_for(node, "/metrics", "\nraftcache_last_backup_timestamp_seconds 1");
    }
}

#[test]
fn a_cluster_requires_tls_between_nodes_from_its_first_start() {
    let mut cluster = Cluster::empty(&[]);
    (0..4).for_each(|_| _ = cluster.add());
    let host = cluster.nodes[0].address.split(':').next().unwrap().to_owned();
    shell(&cluster, &format!("cachecli cert node={host} --dir certs"), 0);
    assert!(shell(&cluster, "cached --peer-tls only --data-dir unused", 2).contains("--tls-ca"));
    let (certs, initial_members) =
        (cluster.dir.path().join("certs"), cluster.addresses()[..3].to_vec());
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.join.clone_from(&initial_members);
        if number < 3 {
            node.flags.push("--peer-tls=only".to_owned());
            for (flag, file) in [("cert", "node.crt"), ("key", "node.key"), ("ca", "ca.crt")] {
                node.flags.push(format!("--tls-{flag}={}", certs.join(file).display()));
            }
        }
        node.start();
    }
    (0..3).for_each(|number| cluster.wait_serving(number));
    wait_for(&cluster.nodes[1], "/status", "\"nodes_require_tls\":true");
    cluster.nodes[3].wait_log("TLS");
    assert_eq!(cluster.nodes[0].user().status().unwrap().members.len(), 3);
}
