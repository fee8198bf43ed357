//! Nodes with the same `--join` list bootstrap exactly one cluster.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::{fs, io, thread};

use raftcache::raft::{ClusterId, NodeId};
use raftcache::replica::group::{KeyRing, NodeKey, Peer};
use raftcache::replica::peer::{Hello, Intent, LinkClass, Step};
use raftcache::request::{Password, Reply, Request, SecurityChange, Status};
use raftcache::server::disk::key_file::KeyFile;
use raftcache::server::peers::auth::access::Access;
use raftcache::server::peers::auth::enrol::log_in;
use raftcache::server::peers::dial::open;
use raftcache::util::format::{Format, Program};
use raftcache::wal::{Identity, StdDisk};

use crate::support::processes::{Cluster, Node, PATIENCE, cachecli_command, eventually};

const PASSWORD: &str = "right";

/// Returns nodes that aren't started yet. Each has the addresses of all, in another order.
fn listed(count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&["--segment-bytes", "65536"]);
    (0..count).for_each(|_| _ = cluster.add());
    let mut list = cluster.addresses();
    for node in &mut cluster.nodes {
        list.rotate_left(1);
        node.join = list.clone();
    }
    cluster
}

fn call(node: &Node, request: Request) -> Result<Reply, String> {
    let login = Request::Login { user: "default".into(), password: Password(PASSWORD.into()) };
    let reply = node.user().ask(async |client| {
        client.call(login).await?;
        client.call(request).await
    });
    match reply.map_err(|error| error.to_string())? {
        Reply::Error(_, reason) => Err(reason),
        reply => Ok(reply),
    }
}

fn wait_status(node: &Node, is_right: impl Fn(&Status) -> bool) -> Box<Status> {
    eventually(&format!("the status of {}", node.name), || match call(node, Request::Status)? {
        Reply::Status(status) if is_right(&status) => Ok(status),
        other => Err(format!("{other:?}")),
    })
}

/// Waits until these nodes are the voters of one cluster with a leader, and returns its id.
fn wait_one_cluster(nodes: &[Node]) -> u128 {
    let is_voter = |status: &Status| {
        let voters = || status.members.iter().filter(|member| member.voter);
        let is_complete = voters().count() == nodes.len() && status.applied > 2;
        status.leader.is_some() && is_complete && voters().any(|it| it.node == status.node)
    };
    let ids: Vec<_> = nodes.iter().map(|node| wait_status(node, is_voter).cluster).collect();
    assert!(ids.iter().all(|&id| id == ids[0]), "{ids:?}");
    ids[0]
}

/// Waits until the status and the log have a warning with this text, and returns the status.
fn wait_warning(node: &Node, text: &str) -> Box<Status> {
    let status = wait_status(node, |status| status.warnings.concat().contains(text));
    assert!(node.log().contains(text), "{text}");
    status
}

fn lose_disk(node: &mut Node) {
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
}

fn set_identity(node: &Node, id: u128, cluster: Option<ClusterId>) {
    let (name, format) = (node.name.clone(), Format::V1);
    let identity =
        Identity { node: NodeId(id), cluster, founder: false, has_journal: false, name, format };
    identity.save(&StdDisk::open(&node.data_dir).unwrap()).unwrap();
}

/// The cluster whose node key is in the directory of a node.
fn key_of(node: &Node) -> Option<u128> {
    KeyFile::load(&node.data_dir).unwrap().map(|file| file.ring.cluster)
}

fn set_password(node: &mut Node, password: &str) {
    let file = node.data_dir.with_extension("password");
    fs::write(&file, password).unwrap();
    node.flags.retain(|flag| !flag.starts_with("--password-file"));
    node.flags.push(format!("--password-file={}", file.display()));
}

#[test]
fn one_list_bootstraps_one_cluster_and_emptied_nodes_bootstrap_no_second() {
    let mut cluster = listed(3);
    for node in &mut cluster.nodes {
        node.name = node.address.clone();
        node.start();
    }
    let id = wait_one_cluster(&cluster.nodes);
    cluster.user().set("k", "v").unwrap();
    let has_bootstrapped = |node: &Node| node.log().contains("bootstrapped the new cluster");
    let bootstrapper = cluster.nodes.iter().position(has_bootstrapped).unwrap();
    let status = wait_status(&cluster.nodes[bootstrapper], |_| true);
    assert_eq!(status.members.iter().map(|member| member.node).min(), Some(status.node));
    assert!(status.members.iter().all(|member| member.name == member.client_address));
    assert!(!cluster.nodes.iter().any(|node| node.log().contains("is copying the data")));

    // The cluster makes room at once only for a node with another name.
    lose_disk(&mut cluster.nodes[bootstrapper]);
    cluster.nodes[bootstrapper].name = "new".to_owned();
    cluster.nodes[bootstrapper].start();
    let status = wait_status(&cluster.nodes[bootstrapper], |status| status.keys == 1);
    assert_eq!(status.cluster, id);

    let [second, third] = [1, 2].map(|step| (bootstrapper + step) % 3);
    [bootstrapper, second].into_iter().for_each(|node| lose_disk(&mut cluster.nodes[node]));
    // Its directory keeps the name, although `--join` no longer lists the initial members.
    cluster.nodes[third].join.truncate(1);
    cluster.nodes[third].restart();
    [bootstrapper, second].into_iter().for_each(|node| cluster.nodes[node].start());
    for node in [bootstrapper, second] {
        assert_eq!(wait_warning(&cluster.nodes[node], "cached recover").cluster, 0);
    }
}

#[test]
fn emptied_nodes_do_not_bootstrap_while_their_cluster_contacts_them() {
    let mut cluster = listed(5);
    let addresses = cluster.addresses();
    for node in &mut cluster.nodes {
        node.join = addresses[..2].to_vec();
        node.start();
    }
    let id = wait_one_cluster(&cluster.nodes);
    cluster.nodes[0].wait_warning("--join names no majority of the voters");
    cluster.nodes[..2].iter_mut().for_each(lose_disk);
    // Under its old name, the node would have to wait until the cluster gives up on that member.
    cluster.nodes[0].name = "new".to_owned();
    for node in &mut cluster.nodes[..2] {
        node.start();
        assert_eq!(node.wait_warning("add that address to --join").cluster, 0);
    }
    // Without a list, a node bootstraps a cluster at once. Its password keeps the old cluster from
    // adding it.
    lose_disk(&mut cluster.nodes[1]);
    cluster.nodes[1].join.clear();
    set_password(&mut cluster.nodes[1], PASSWORD);
    cluster.nodes[1].start();
    let warned = wait_status(&cluster.nodes[1], |it| it.warnings.concat().contains("calls this"));
    assert!(![0, id].contains(&warned.cluster));
    cluster.nodes[0].join.push(addresses[2].clone());
    cluster.nodes[0].restart();
    wait_status(&cluster.nodes[0], |status| status.cluster == id);
}

#[test]
fn only_nodes_with_the_same_password_bootstrap_a_cluster_with_authentication_over_tls() {
    let mut cluster = listed(3);
    let dir = cluster.dir.path().join("certs");
    let mut command = cachecli_command();
    assert!(command.args(["cert", "any", "--dir"]).arg(&dir).output().unwrap().status.success());
    for node in &mut cluster.nodes {
        let files = [("cert", "any.crt"), ("key", "any.key"), ("ca", "ca.crt")];
        node.flags
            .extend(files.map(|(flag, file)| format!("--tls-{flag}={}/{file}", dir.display())));
    }
    cluster.nodes[..2].iter_mut().for_each(|node| set_password(node, PASSWORD));
    cluster.nodes.iter_mut().for_each(Node::start);
    wait_warning(&cluster.nodes[0], &format!("{} has no password", cluster.nodes[2].address));
    wait_warning(&cluster.nodes[2], "the node has no password");
    let stranger = cluster.nodes[0].user().ask(async |client| client.found(Vec::new()).await);
    assert!(stranger.unwrap_err().to_string().contains("Authentication required"));
    set_password(&mut cluster.nodes[2], "wrong");
    cluster.nodes[2].restart();
    wait_warning(&cluster.nodes[0], "password is wrong");
    assert!(cluster.nodes.iter().all(|node| key_of(node).is_none()));
    set_password(&mut cluster.nodes[2], PASSWORD);
    cluster.nodes[2].restart();
    wait_one_cluster(&cluster.nodes);
    for node in &cluster.nodes {
        assert!(node.user().get("k").unwrap_err().to_string().contains("Authentication required"));
    }
    let require = Request::Secure(SecurityChange::RequireTls(true));
    eventually("all links have TLS", || call(&cluster.nodes[0], require.clone()));
}

#[test]
fn one_command_bootstraps_without_a_silent_node() {
    let mut cluster = listed(3);
    let addresses = cluster.addresses();
    let found = |node: &Node, without: &str| {
        call(node, Request::Found { without: vec![without.to_owned()] })
    };
    cluster.nodes[0].start();
    wait_status(&cluster.nodes[0], |_| true);
    assert!(found(&cluster.nodes[0], &addresses[2]).unwrap_err().contains("needs most nodes"));
    cluster.nodes[1].start();
    wait_warning(&cluster.nodes[0], &format!("`cachecli bootstrap --without {}`", addresses[2]));
    assert!(found(&cluster.nodes[0], "127.0.0.1:1").unwrap_err().contains("is not in"));
    assert!(found(&cluster.nodes[0], &addresses[1]).unwrap_err().contains("a node answers"));
    found(&cluster.nodes[0], &addresses[2]).unwrap();
    let id = wait_one_cluster(&cluster.nodes[..2]);
    assert!(found(&cluster.nodes[0], &addresses[2]).unwrap_err().contains("isn't waiting"));
    cluster.nodes[2].start();
    assert_eq!(wait_one_cluster(&cluster.nodes), id);
}

#[test]
fn a_node_with_bootstrap_never_refuses_every_bootstrap() {
    let mut cluster = listed(2);
    cluster.nodes[1].flags.push("--bootstrap=never".to_owned());
    cluster.nodes.iter_mut().for_each(Node::start);
    for node in &cluster.nodes {
        assert_eq!(wait_warning(node, "--bootstrap never").cluster, 0);
    }
    let node = &cluster.nodes[1];
    let own = wait_status(node, |_| true).node;
    let refusal = node.user().ask(async |_| offer(&node.peer_address, own).await).unwrap_err();
    assert!(refusal.to_string().contains("doesn't wait for the same nodes"), "{refusal}");
    assert_eq!(key_of(node), None);
}

/// Asks the node `to` to agree to a bootstrap, as a node with the smallest identity would.
async fn offer(address: &str, to: u128) -> io::Result<()> {
    let sender = Peer {
        node: NodeId(0),
        cluster: None,
        name: "bootstrapper".to_owned(),
        client_address: String::new(),
        rebuild: false,
        member: false,
        program: Program::current(),
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    };
    let hello = Hello {
        class: LinkClass::Urgent,
        sender,
        peer_address: String::new(),
        to: Some(NodeId(to)),
    };
    let (access, keys) = (Access::default(), vec![NodeKey([7; 32])]);
    let mut talk = open(address, &hello, Intent::Found, &access, PATIENCE).await?.talk;
    log_in(&mut talk, &access, true).await?;
    let ring = KeyRing { cluster: 7, keys, is_demanded: true, ..KeyRing::default() };
    talk.send(Step::Offer(vec![0, to], ring)).await?;
    talk.receive().await.map(drop)
}

#[test]
fn a_bootstrap_waits_for_every_key_and_survives_the_loss_of_the_node_that_began_it() {
    let mut cluster = listed(3);
    cluster.nodes.iter().zip(1..).for_each(|(node, id)| set_identity(node, id, None));
    let obstacle = cluster.nodes[2].data_dir.join("node-key.tmp");
    fs::create_dir(&obstacle).unwrap();
    cluster.nodes.iter_mut().for_each(Node::start);
    assert_eq!(wait_warning(&cluster.nodes[0], "cannot store the node key").cluster, 0);
    lose_disk(&mut cluster.nodes[0]);
    cluster.nodes[1].restart();
    let abandoned = key_of(&cluster.nodes[1]).unwrap();
    // A voter is in this state if the bootstrapping node has connected to it, but has sent no
    // entry.
    cluster.nodes[2].kill9();
    fs::remove_dir(obstacle).unwrap();
    set_identity(&cluster.nodes[2], 3, Some(ClusterId(abandoned)));
    [0, 2].into_iter().for_each(|node| cluster.nodes[node].start());
    let id = wait_one_cluster(&cluster.nodes);
    assert!(id != abandoned && cluster.nodes.iter().all(|node| key_of(node) == Some(id)));
}

#[test]
fn only_an_unused_single_node_moves_to_the_cluster_of_its_list() {
    let mut cluster = listed(4);
    let addresses = cluster.addresses();
    for node in &mut cluster.nodes[..3] {
        node.join.clear();
        node.start();
    }
    (0..3).for_each(|node| cluster.wait_serving(node));
    cluster.nodes[2].user().set("k", "mine").unwrap();
    let id = cluster.nodes[0].user().status().unwrap().cluster;
    cluster.nodes[1].join = vec![addresses[0].clone()];
    cluster.nodes[1].restart();
    assert_eq!(wait_one_cluster(&cluster.nodes[..2]), id);

    // A cluster of several members only warns of the calls of a node with data.
    cluster.nodes[2].join = vec![addresses[0].clone()];
    cluster.nodes[2].restart();
    assert_ne!(wait_warning(&cluster.nodes[2], "is in --join of this node").cluster, id);
    cluster.nodes[0].wait_warning("calls this node");
    cluster.nodes[0].user().set_patiently("k", "ours");
    assert_eq!(cluster.nodes[2].user().status().unwrap().keys, 1);
    // Both clusters answer by now. A node that finds only one of them joins that one.
    cluster.nodes[3].start();
    assert_eq!(wait_warning(&cluster.nodes[3], "joins neither").cluster, 0);
}

#[test]
fn a_node_that_is_rebuilt_refuses_every_bootstrap() {
    let mut cluster = listed(2);
    cluster.nodes[1].flags.push("--rebuild".to_owned());
    cluster.nodes.iter_mut().for_each(Node::start);
    assert_eq!(wait_warning(&cluster.nodes[0], "is being rebuilt").cluster, 0);
}

/// The node may hold data by the time that it falls silent again.
#[test]
fn a_node_that_has_answered_is_not_left_out_any_more() {
    let mut cluster = listed(3);
    cluster.nodes.iter().zip(1..).for_each(|(node, id)| set_identity(node, id, None));
    // This makes every attempt to bootstrap fail.
    fs::create_dir(cluster.nodes[1].data_dir.join("node-key.tmp")).unwrap();
    cluster.nodes[0].flags.push("--request-timeout-ms=1000".to_owned());
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    wait_warning(&cluster.nodes[0], "cachecli bootstrap --without");
    let without = vec![cluster.nodes[2].address.clone()];
    call(&cluster.nodes[0], Request::Found { without }).unwrap_err();
    wait_warning(&cluster.nodes[0], "cannot store the node key");
    cluster.nodes[2].flags.push("--bootstrap=never".to_owned());
    cluster.nodes[2].start();
    wait_warning(&cluster.nodes[0], "--bootstrap never");
    cluster.nodes[2].kill9();
    wait_warning(&cluster.nodes[0], "cachecli bootstrap --without");
}

#[test]
fn a_list_with_a_load_balancer_bootstraps_no_cluster() {
    let mut cluster = listed(3);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = cluster.addresses();
    cluster.nodes[0].join = vec![addresses[0].clone(), listener.local_addr().unwrap().to_string()];
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    cluster.nodes[1..].iter().for_each(|node| _ = wait_status(node, |_| true));
    // The balancer passes its connections to the other two nodes in turn.
    thread::spawn(move || {
        for (client, address) in listener.incoming().flatten().zip(addresses[1..].iter().cycle()) {
            let Ok(node) = TcpStream::connect(address) else { return };
            let back = (node.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, node), back] {
                thread::spawn(move || {
                    io::copy(&mut from, &mut to).ok();
                    to.shutdown(Shutdown::Write).ok();
                });
            }
        }
    });
    cluster.nodes[0].start();
    assert_eq!(wait_warning(&cluster.nodes[0], "leads to several nodes").cluster, 0);
}
