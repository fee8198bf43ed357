//! JOIN adds a node that was started alone, but only if that node loses nothing by it.

use std::sync::Barrier;
use std::{fs, thread};

use raftcache::request::Request;
use raftcache::server::peers::auth::access::Access;
use raftcache::server::peers::dial::dial;

use crate::security::node_key::{
    PASSWORD, call, hello, start, start_with_auth, wait_status, wait_voter,
};
use crate::security::requirepass::add_password;
use crate::serving::text_and_http::{assert_reply, assert_response};
use crate::support::processes::{Cluster, Node, PATIENCE, eventually};
use crate::wire::{self, Wire};

/// On a busy machine, a restart can take longer than the default request timeout.
const FLAGS: [&str; 4] = ["--request-timeout-ms", "20000", "--segment-bytes", "65536"];

/// Starts a node without `--join`, with this password unless it is empty. Returns its number.
fn start_alone(cluster: &mut Cluster, password: &str) -> usize {
    let number = cluster.add();
    start(&mut cluster.nodes[number], password);
    wait_voter(&cluster.nodes[number]);
    number
}

fn join(member: &Node, node: &Node) -> Result<(), String> {
    let (name, address) = (node.name.clone(), node.peer_address.clone());
    let joined = member.user().ask(async |client| client.join(name, address).await);
    joined.map_err(|error| error.to_string())
}

/// Does what [`join`] does, after a login.
fn join_as_administrator(member: &Node, node: &Node) -> Result<(), String> {
    let (name, peer_address) = (node.name.clone(), node.peer_address.clone());
    call(member, Request::Join { name, peer_address }).map(drop)
}

/// Waits until `node` is a voter in the cluster of `member`.
fn wait_taken_in(member: &Node, node: &Node) {
    let cluster = wait_status(member, |_| true).cluster;
    wait_status(node, |status| status.cluster == cluster);
    wait_voter(node);
}

#[test]
fn one_request_of_any_protocol_takes_in_a_node_that_was_started_alone() {
    let mut cluster = Cluster::one(&FLAGS);
    cluster.user().set("a", "1").unwrap();
    for way in 0..4 {
        let number = start_alone(&mut cluster, "");
        // From the second round on, a follower gets the request.
        let mut wire = Wire::to(&cluster.nodes[way]);
        let Node { name, peer_address: address, .. } = &cluster.nodes[number];
        let body = |field| format!(r#"{{"{field}":"{name}","addr":"{address}"}}"#);
        match way {
            0 => assert_reply(&mut wire, &format!("JOIN {name} {address}\n"), "Success\n"),
            1 => assert_response(&mut wire, "POST /join", &body("id"), 200, ""),
            2 => assert_response(&mut wire, "POST /api/v1/node", &body("node_id"), 200, ""),
            _ => {
                wire.send(&wire::join(0x03, name, address));
                assert_eq!(wire.receive(1), [1]);
            }
        }
        wait_taken_in(&cluster.nodes[0], &cluster.nodes[number]);
        cluster.wait_voter(number);
    }
    eventually("the nodes forget the inviter", || {
        let has_mark = cluster.nodes.iter().any(|node| node.data_dir.join("invited").exists());
        if has_mark { Err("not yet".to_owned()) } else { Ok(()) }
    });
    cluster.nodes.iter_mut().for_each(Node::restart);
    for (number, node) in cluster.nodes.iter().enumerate().skip(1) {
        cluster.wait_serving(number);
        assert_eq!(node.user().get("a").unwrap().unwrap(), "1");
        assert_eq!(node.count_set_aside(), 1);
    }
}

/// The test leaves the directory as a crash would: with the marker file `leaving`, and some files
/// moved already.
#[test]
fn a_node_that_is_killed_while_it_moves_joins_at_its_next_start() {
    let mut cluster = Cluster::one(&FLAGS);
    start_alone(&mut cluster, "");
    let [member, node] = &mut cluster.nodes[..] else { panic!("two nodes run") };
    node.kill9();
    member.kill9();
    fs::write(node.data_dir.join("leaving"), &member.address).unwrap();
    fs::create_dir(node.data_dir.join("old-1")).unwrap();
    let journal = "journal-0000000000000001";
    fs::rename(node.data_dir.join(journal), node.data_dir.join("old-1").join(journal)).unwrap();
    node.start();
    node.wait_log("no member answers");
    let waiting = wait_status(node, |status| status.cluster == 0).node;
    node.restart();
    member.start();
    wait_taken_in(member, node);
    assert_eq!(wait_status(node, |_| true).node, waiting);
}

#[test]
fn a_member_that_has_lost_its_disk_leaves_the_cluster_that_it_has_bootstrapped() {
    let mut cluster = Cluster::of(3, &FLAGS);
    cluster.user().set("a", "1").unwrap();
    let lost = (cluster.wait_leader() + 1) % 3;
    let node = &mut cluster.nodes[lost];
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
    node.join = Vec::new();
    node.start();
    // Like any new node with the name of a member, it waits for a long silence or for an operator.
    node.wait_log("a member called");
    let (name, address) = (node.name.clone(), node.peer_address.clone());
    eventually("the request is accepted", || {
        let (name, address) = (name.clone(), address.clone());
        let mut user = cluster.user_from(lost + 1);
        user.ask(async |client| client.replace(name, address).await).map_err(|it| it.to_string())
    });
    cluster.wait_rebuilt(lost, 0);
    assert_eq!(cluster.nodes[lost].user().get("a").unwrap().unwrap(), "1");
}

#[test]
fn a_wrong_name_or_a_join_flag_keeps_a_node_in_its_cluster() {
    let mut cluster = Cluster::one(&FLAGS);
    start_alone(&mut cluster, "");
    let [member, node] = &mut cluster.nodes[..] else { panic!("two nodes run") };
    let address = node.peer_address.clone();
    let error = member
        .user()
        .ask(async |client| client.join("other".to_owned(), address).await)
        .unwrap_err();
    assert!(error.to_string().contains(r#"is called "node2", not "other""#), "{error}");
    node.join = vec![node.address.clone()];
    node.restart();
    wait_voter(node);
    let error = join(member, node).unwrap_err();
    assert!(error.contains("only if --join leads"), "{error}");
    assert_eq!(node.count_set_aside(), 0);
}

/// It would leave its own cluster, and then be refused for its name.
#[test]
fn a_node_with_the_name_of_the_leader_stays_in_its_cluster() {
    let mut cluster = Cluster::one(&FLAGS);
    cluster.add();
    let [member, node] = &mut cluster.nodes[..] else { panic!("there are two nodes") };
    node.name = member.name.clone();
    start(node, "");
    wait_voter(node);
    let address = node.peer_address.clone();
    let joined = member.user().ask(async |client| client.join(String::new(), address).await);
    assert!(joined.unwrap_err().to_string().contains("another --id"));
    assert_eq!(node.count_set_aside(), 0);
}

#[test]
fn a_node_with_a_password_moves_only_for_a_cluster_that_proves_it() {
    let mut cluster = start_with_auth(1);
    cluster.nodes[0].flags.extend(FLAGS.map(str::to_owned));
    cluster.nodes[0].restart();
    wait_voter(&cluster.nodes[0]);
    for password in [PASSWORD, "", ""] {
        start_alone(&mut cluster, password);
    }
    cluster.add();
    let [member, same, without, no_auth, other] = &mut cluster.nodes[..] else {
        panic!("five run")
    };
    start(other, "other");
    other.wait_log("serving on");
    // The cluster of this node still requires no login, although the node now knows the password.
    // Without another, optional one, the node would store its own.
    add_password(no_auth, "optional", "optional");
    start(no_auth, PASSWORD);
    wait_voter(no_auth);
    for refused in [join_as_administrator(member, other), join_as_administrator(no_auth, other)] {
        let error = refused.unwrap_err();
        assert!(error.contains("has a password") && error.contains("--join"), "{error}");
    }
    assert!(join_as_administrator(no_auth, same).unwrap_err().contains("has a password"));
    let link = hello(5, Some(5));
    let access = Access::default();
    let dialed =
        same.user().ask(async |_| dial(&same.peer_address, &link, &access, PATIENCE).await);
    assert!(dialed.is_err());
    same.wait_log("stays because it has a password");
    assert!(join(member, without).unwrap_err().contains("Authentication required"));
    assert!([&*same, without, other].iter().all(|it| !it.log().contains("starting over")));
    // As with a waiting node, the administrator's login is enough for a node without a password.
    for node in [same, without] {
        join_as_administrator(member, node).unwrap();
        wait_taken_in(member, node);
    }
}

/// Runs two functions at the same moment.
fn race<A: Send, B>(first: impl FnOnce() -> A + Send, second: impl FnOnce() -> B) -> (A, B) {
    let barrier = Barrier::new(2);
    thread::scope(|scope| {
        let first = scope.spawn(|| {
            barrier.wait();
            first()
        });
        barrier.wait();
        let second = second();
        (first.join().unwrap(), second)
    })
}

#[test]
fn two_nodes_that_are_told_to_take_each_other_in_do_not_both_leave() {
    let mut cluster = Cluster::one(&FLAGS);
    start_alone(&mut cluster, "");
    let [a, b] = &cluster.nodes[..] else { panic!("two nodes run") };
    let outcomes = race(|| join(a, b), || join(b, a));
    if let (Err(first), Err(second)) = &outcomes {
        assert!([first, second].iter().all(|it| it.contains("repeat one")), "{outcomes:?}");
        join(a, b).unwrap();
    }
    let (stayed, moved) = if a.count_set_aside() == 0 { (a, b) } else { (b, a) };
    wait_taken_in(stayed, moved);
    assert_eq!(a.count_set_aside() + b.count_set_aside(), 1);
}

/// Each round sends the write at a later stage of the move.
#[test]
fn a_write_that_races_with_the_move_is_not_lost() {
    let mut cluster = Cluster::one(&FLAGS);
    for stage in ["serving on", "starting over", "looking for a cluster"] {
        let number = start_alone(&mut cluster, "");
        let (member, node) = (&cluster.nodes[0], &cluster.nodes[number]);
        let write = || {
            node.wait_log(stage);
            node.user().set(stage, "v")
        };
        let (written, joined) = race(write, || join(member, node));
        match joined {
            Ok(()) => wait_taken_in(member, node),
            Err(error) => assert!(error.contains("has data"), "{error}"),
        }
        cluster.wait_serving(number);
        assert!(written.is_err() || node.user().get(stage).unwrap().is_some(), "{stage}");
    }
}
