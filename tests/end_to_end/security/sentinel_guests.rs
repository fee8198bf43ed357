//! `--sentinel-access open` serves *guests*: the clients of the sentinel port that have no login.

use std::collections::BTreeSet;

use super::{Resp, admin, assert_has, wait_for};
use crate::shards::Shards;
use crate::support::processes::{Cluster, Node, cached};
use crate::support::resp_client::{Reply, RespClient};

fn sentinel_address(node: &Node) -> String {
    node.address.replace(":3", ":6")
}

fn open_sentinel_port(node: &mut Node) {
    node.flags.push(format!("--listen-sentinel={}", sentinel_address(node)));
    node.flags.push("--sentinel-access=open".to_owned());
}

fn guest(node: &Node) -> Resp {
    Resp(RespClient::to(&sentinel_address(node)))
}

/// Starts voters with open sentinel ports. Their user `default` has a password, and no channels.
fn start(count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    for _ in 0..count {
        let number = cluster.add_joining();
        open_sentinel_port(&mut cluster.nodes[number]);
        cluster.nodes[number].start_afresh();
        cluster.wait_voter(number);
    }
    Resp::to(&cluster.nodes[0]).expect("ACL SETUSER default >sesame resetchannels => +OK");
    cluster
}

/// The name and the arity of each command and subcommand in a reply to COMMAND.
fn commands_in(reply: &Reply) -> Vec<(String, i64)> {
    let Reply::Many(_, commands) = reply else { panic!("{reply:?}") };
    let mut all = Vec::new();
    for command in commands {
        let Reply::Many(_, fields) = command else { panic!("{command:?}") };
        all.push((fields[0].text().replace('$', ""), fields[1].integer().unwrap()));
        all.extend(commands_in(fields.last().unwrap()));
    }
    all
}

#[test]
fn a_guest_runs_only_the_commands_that_find_the_master() {
    let cluster = start(1);
    let node = &cluster.nodes[0];

    let mut permitted = BTreeSet::new();
    for (name, arity) in commands_in(&admin(node).0.ask(&["COMMAND"])) {
        let mut args = Vec::from_iter(name.split('|'));
        args.resize(args.len().max(arity.unsigned_abs() as usize), "1");
        let reply = guest(node).0.ask(&args).text();
        if !reply.starts_with("-NOAUTH") && !reply.contains("unknown ") {
            permitted.insert(name);
        }
    }
    let expected = "auth client|setinfo client|setname hello info ping psubscribe punsubscribe quit \
        reset role sentinel|ckquorum sentinel|get-master-addr-by-name \
        sentinel|get-primary-addr-by-name sentinel|master sentinel|masters \
        sentinel|myid sentinel|primaries sentinel|primary sentinel|replicas sentinel|sentinels \
        sentinel|slaves subscribe unsubscribe";
    assert_eq!(Vec::from_iter(permitted).join(" "), expected);

    let master = node.address.replace(':', " $");
    guest(node).expect(&format!(
        "HELLO 3 SETNAME guest => %; ROLE => *[$sentinel; INFO all => =txt:# Sentinel;
         SENTINEL GET-MASTER-ADDR-BY-NAME mymaster => *[${master}];
         AUTH wrong => -WRONGPASS; PING => +PONG; AUTH sesame => +OK; INFO => =txt:# Server"
    ));
    Resp::to(node).expect("SENTINEL MASTERS => -NOAUTH; HELLO 3 => -NOAUTH; PING => -NOAUTH");
}

#[test]
fn a_guest_gets_the_events_of_a_sentinel_also_after_a_change_of_the_users() {
    let cluster = start(3);
    let node = &cluster.nodes[1];
    let mut subscriber = guest(node);
    subscriber.expect("SUBSCRIBE +switch-master => *[$subscribe");

    let mut admin = admin(node);
    admin.expect("ACL SETUSER default -subscribe => +OK");
    wait_for("+OK", || admin.ask("SENTINEL FAILOVER mymaster"));
    assert_has(&subscriber.0.receive().text(), "$message $+switch-master");
}

#[test]
fn a_guest_is_served_in_a_cluster_with_shards_and_gets_no_messages_of_applications() {
    let shards = Shards::start_prepared(2, 1, &[], open_sentinel_port);
    shards.add(1);
    Resp::to(&shards.all.nodes[0]).expect("ACL SETUSER default >sesame => +OK");

    for node in &shards.all.nodes {
        let mut subscriber = guest(node);
        subscriber.expect("INFO sentinel => $# Sentinel; PSUBSCRIBE * => *[$psubscribe");
        admin(node).expect("PUBLISH news secret => :0");
        subscriber.expect("PING => *[$pong");
    }
}

#[test]
fn the_flag_needs_a_sentinel_port() {
    let output = cached().arg("--sentinel-access=open").output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert_has(&String::from_utf8_lossy(&output.stderr), "--listen-sentinel");
}
