//! Only nodes with the node key or a password get into a cluster, and nodes use TLS with each other.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::rc::Rc;

use raftcache::raft::{ClusterId, NodeId};
use raftcache::replica::group::{KeyRing, NodeKey, Peer};
use raftcache::replica::peer::{Hello, Intent, LinkClass, NOT_FOR_CLIENTS, Step};
use raftcache::request::security::{PasswordHash, Rule};
use raftcache::request::{Password, Reply, Request, SecurityChange, Status};
use raftcache::server::disk::key_file::KeyFile;
use raftcache::server::peers::auth::access::Access;
use raftcache::server::peers::dial::{dial, open};
use raftcache::util::format::Program;
use spake2::{Ed25519Group, Identity, Spake2};
use tokio::task::LocalSet;

use super::requirepass::{add_password, cli};
use crate::support::processes::load::Load;
use crate::support::processes::{
    Cluster, Node, PATIENCE, cachecli_command, cached, contents, eventually,
};

pub const PASSWORD: &str = "right";

/// Makes a request as the user `default`.
pub fn call(node: &Node, request: Request) -> Result<Reply, String> {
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

fn secure(node: &Node, change: SecurityChange) {
    eventually("the change is made", || call(node, Request::Secure(change.clone())));
}

pub fn wait_status(node: &Node, is_right: impl Fn(&Status) -> bool) -> Box<Status> {
    eventually(&format!("the status of {}", node.name), || match call(node, Request::Status)? {
        Reply::Status(status) if is_right(&status) => Ok(status),
        other => Err(format!("{other:?}")),
    })
}

pub fn wait_voter(node: &Node) {
    wait_status(node, |status| {
        let own = status.members.iter().find(|it| it.node == status.node && it.voter);
        status.leader.is_some() && own.is_some_and(|it| it.peer_address == node.peer_address)
    });
}

/// Starts or restarts a node with this password, or with none if it is empty.
pub fn start(node: &mut Node, password: &str) {
    let file = node.data_dir.with_extension("password");
    fs::write(&file, password).unwrap();
    node.flags.retain(|flag| !flag.starts_with("--password-file"));
    node.flags
        .extend((!password.is_empty()).then(|| format!("--password-file={}", file.display())));
    if node.is_running() { node.restart() } else { node.start() }
}

/// Starts a cluster of `count` voters that have the password [`PASSWORD`].
pub fn start_with_auth(count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    for node in 0..count {
        cluster.add_joining();
        start(&mut cluster.nodes[node], PASSWORD);
        wait_voter(&cluster.nodes[node]);
    }
    cluster
}

fn keys(node: &Node) -> Vec<NodeKey> {
    KeyFile::load(&node.data_dir).unwrap().unwrap_or_default().ring.keys
}

fn wait_new_key(cluster: &Cluster, old: &[NodeKey]) {
    eventually("all have only the new key", || match &keys(&cluster.nodes[0])[..] {
        new @ [key] if !old.contains(key) && cluster.nodes.iter().all(|it| keys(it) == new) => {
            Ok(())
        }
        _ => Err("not yet".to_owned()),
    });
}

pub fn hello(cluster: u128, to: Option<u128>) -> Hello {
    let sender = Peer {
        node: NodeId(1),
        cluster: Some(ClusterId(cluster)),
        name: "stranger".to_owned(),
        client_address: "127.0.0.1:0".to_owned(),
        rebuild: false,
        member: false,
        program: Program::current(),
        run: Default::default(),
        machine_limit_bytes: None,
        read_replica: false,
    };
    let peer_address = sender.client_address.clone();
    Hello { class: LinkClass::Urgent, sender, peer_address, to: to.map(NodeId) }
}

/// Takes the keys from the directory of a node.
async fn access_of(node: &Node) -> Rc<Access> {
    let access = Rc::new(Access::default());
    let copy = access.update(|file| *file = KeyFile::load(&node.data_dir).unwrap().unwrap());
    LocalSet::new().run_until(copy).await.unwrap();
    access
}

#[test]
fn only_the_password_of_an_administrator_admits_a_node() {
    let mut cluster = start_with_auth(1);
    let set_user = |rules| SecurityChange::SetUser { name: "ops".to_owned(), rules };
    let [one, two] = [b"one", b"two"].map(|it| Rule::AddPassword(PasswordHash::of(it)));
    secure(&cluster.nodes[0], set_user(vec![Rule::Enable(true), one, two]));
    for (user, password, said) in [
        ("default", "", "has no password"),
        ("default", "wrong", "password is wrong"),
        ("ops", "one", "lacks +join"),
    ] {
        let number = cluster.add_joining();
        let node = &mut cluster.nodes[number];
        node.flags.push(format!("--user={user}"));
        start(node, password);
        node.wait_log(said);
    }
    assert!(cluster.nodes[1..].iter().all(|node| keys(node).is_empty()));
    secure(&cluster.nodes[0], set_user(Rule::FULL_ACCESS.into()));
    wait_voter(&cluster.nodes[3]);
    assert_eq!(wait_status(&cluster.nodes[0], |_| true).members.len(), 2);
    assert_eq!(cluster.nodes[2].log().matches("password is wrong").count(), 1);
}

#[test]
fn a_stranger_gets_nothing_even_with_the_hash_of_the_password() {
    let mut cluster = start_with_auth(1);
    let node = &cluster.nodes[0];
    let (status, address) = (wait_status(node, |_| true), node.peer_address.clone());
    let answer_to = |request: &[u8]| {
        let (mut stream, mut answer) = (TcpStream::connect(&address).unwrap(), String::new());
        stream.write_all(request).unwrap();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    assert_eq!(answer_to(b"PING\r\n"), NOT_FOR_CLIENTS);
    let response = answer_to(b"GET /status HTTP/1.1\r\nHost: node\r\n\r\n");
    assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
    assert!(response.contains("\"this is not the port for clients\""), "{response}");
    node.user().ask(async |_| {
        let access = Access::default();
        let mut refusals = Vec::new();
        for hello in [hello(status.cluster, Some(status.node)), hello(5, Some(5)), hello(5, None)] {
            refusals.push(dial(&address, &hello, &access, PATIENCE).await.err().unwrap());
        }
        assert!(refusals.iter().all(|it| *it == refusals[0]), "{refusals:?}");
        let mut talk =
            open(&address, &hello(5, None), Intent::Join, &access, PATIENCE).await.unwrap().talk;
        let hash = PasswordHash::of(PASSWORD.as_bytes()).0;
        let connection = Identity::new(&talk.binding().unwrap().confirm(b"admission"));
        let (secret, user) = (spake2::Password::new(hash), Identity::new(b"default"));
        let (exchange, share) = Spake2::<Ed25519Group>::start_a(&secret, &user, &connection);
        talk.send(Step::Apply("default".to_owned(), true, vec![share.into()])).await.unwrap();
        let Ok(Step::Answers(answers)) = talk.receive().await else { panic!("no answers") };
        talk.send(Step::Chosen(0)).await.unwrap();
        talk.channel().unwrap().mix(&exchange.finish(&answers[0].0).unwrap());
        talk.send(Step::Password(hash.to_vec().into())).await.unwrap();
        assert!(talk.receive().await.err().unwrap().to_string().contains("password is wrong"));
    });
    raftcache::os::raise_descriptor_limit();
    let _silent: Vec<_> = (0..1000).map(|_| TcpStream::connect(&address).unwrap()).collect();
    cluster.add_joining();
    start(&mut cluster.nodes[1], PASSWORD);
    wait_voter(&cluster.nodes[1]);
}

#[test]
fn an_administrator_adds_a_waiting_node_that_a_stranger_cannot_take() {
    let mut cluster = start_with_auth(1);
    for password in [PASSWORD, ""] {
        let number = cluster.add();
        let node = &mut cluster.nodes[number];
        node.join = vec![node.address.clone()];
        start(node, password);
        let hello = hello(5, Some(wait_status(node, |_| true).node));
        let (name, peer_address) = (node.name.clone(), node.peer_address.clone());
        if password == PASSWORD {
            node.user().ask(async |_| {
                let access = Access::default();
                let error = dial(&peer_address, &hello, &access, PATIENCE).await.err().unwrap();
                assert!(error.to_string().contains("no node key in common"), "{error}");
                let opened = open(&peer_address, &hello, Intent::Deliver, &access, PATIENCE).await;
                let mut talk = opened.unwrap().talk;
                talk.receive().await.unwrap();
                talk.send(Step::Ring(KeyRing { cluster: 5, ..KeyRing::default() })).await.unwrap();
                assert!(talk.receive().await.err().unwrap().to_string().contains("proved neither"));
            });
        }
        call(&cluster.nodes[0], Request::Join { name, peer_address }).unwrap();
        assert_eq!(keys(&cluster.nodes[number]), keys(&cluster.nodes[0]));
        wait_voter(&cluster.nodes[number]);
    }
}

#[test]
fn a_removed_node_does_not_return_with_its_key_once_its_password_is_retired() {
    let mut cluster = start_with_auth(2);
    let old_keys = keys(&cluster.nodes[1]);
    cli(&cluster.nodes[0], PASSWORD, &["leave", "node2"], 0);
    cluster.nodes[1].wait_for_end();
    let mut removed = cluster.nodes.pop().unwrap();

    add_password(&cluster.nodes[0], PASSWORD, "new");
    assert_eq!(keys(&cluster.nodes[0]), old_keys);
    cli(&cluster.nodes[0], "new", &["passwd", "--retire"], 0);
    wait_new_key(&cluster, &old_keys);

    removed.flags.push("--rebuild".to_owned());
    removed.start_afresh();
    removed.wait_log("password is wrong");
    assert!(!cli(&cluster.nodes[0], "new", &["members"], 0).contains("node2"));
}

#[test]
fn the_old_key_counts_until_every_member_has_the_new_one() {
    let mut cluster = Cluster::of(2, &["--segment-bytes", "65536"]);
    cluster.add_joining();
    start(&mut cluster.nodes[2], PASSWORD);
    wait_voter(&cluster.nodes[2]);
    cluster.nodes[2].kill9();
    let hash = PasswordHash::of(PASSWORD.as_bytes());
    for change in [SecurityChange::administrator("default", hash), SecurityChange::NewNodeKey] {
        secure(&cluster.nodes[0], change);
        eventually("the leader names the absent member", || {
            let all = [0, 1].map(|it| wait_status(&cluster.nodes[it], |_| true).warnings).concat();
            let is_right = |it: &String| it.contains("node key") && it.contains(": node3");
            if all.iter().any(is_right) { Ok(()) } else { Err(format!("{all:?}")) }
        });
        cluster.nodes[..2].iter_mut().for_each(Node::restart);
    }
    let both = keys(&cluster.nodes[0]);
    assert_eq!((both.len(), &both[..1]), (2, &keys(&cluster.nodes[2])[..]));
    start(&mut cluster.nodes[2], "");
    wait_new_key(&cluster, &both);
    for node in &cluster.nodes {
        wait_status(node, |status| !status.warnings.concat().contains("node key"));
    }
    cluster.nodes[0].kill9();
    let key = keys(&cluster.nodes[0])[0].0;
    for (path, bytes) in contents(&cluster.nodes[0].data_dir) {
        assert_eq!(bytes.windows(32).any(|it| it == key), path.ends_with("node-key"), "{path:?}");
    }
}

#[test]
fn a_key_that_an_open_cluster_gave_away_does_not_bypass_a_requirepass() {
    let mut cluster = Cluster::of(2, &[]);
    let mut user = cluster.user();

    // The second node still hands out the key that the first one has asked for.
    for number in 0..2 {
        let node = &mut cluster.nodes[number];
        let status = wait_status(node, |_| true);
        let hello = hello(status.cluster, Some(status.node));
        let address = node.peer_address.clone();
        let old_keys = keys(node);
        let old_access = user.ask(async |_| access_of(node).await);
        let mut is_old_key_accepted = || {
            let opening = open(&address, &hello, Intent::Join, &old_access, PATIENCE);
            user.ask(async |_| opening.await).unwrap().is_proved
        };
        assert!(is_old_key_accepted());

        node.flags.push(format!("--requirepass={PASSWORD}"));
        node.restart();
        node.wait_log("admits a password of its own");

        wait_new_key(&cluster, &old_keys);
        eventually("the old key is refused", || {
            if is_old_key_accepted() { Err("it is accepted".to_owned()) } else { Ok(()) }
        });
    }
}

#[test]
fn a_node_with_a_requirepass_replaces_the_key_when_an_open_member_leaves() {
    let mut cluster = Cluster::of(2, &[]);
    let first_keys = keys(&cluster.nodes[0]);
    cluster.nodes[0].flags.push(format!("--requirepass={PASSWORD}"));
    cluster.nodes[0].restart();
    wait_new_key(&cluster, &first_keys);

    let open_member = cluster.nodes.pop().unwrap();
    let its_keys = keys(&open_member);
    let leave = Request::Leave { name: open_member.name.clone() };
    eventually("the open member has left", || {
        let reply = call(&cluster.nodes[0], leave.clone());
        let members = wait_status(&cluster.nodes[0], |_| true).members;
        if members.len() == 1 { Ok(()) } else { Err(format!("{reply:?}")) }
    });

    wait_new_key(&cluster, &its_keys);
}

#[test]
fn members_move_and_rebuild_without_a_password() {
    let mut cluster = start_with_auth(3);
    for node in &mut cluster.nodes {
        node.kill9();
        node.address = node.address.replace(":3", ":5");
        node.peer_address = node.peer_address.replace(":4", ":6");
    }
    let addresses = cluster.addresses();
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.join = vec![addresses[(number + 1) % 3].clone()];
        start(node, "");
    }
    cluster.nodes.iter().for_each(wait_voter);
    eventually("the addresses are stored", || {
        let stored = KeyFile::load(&cluster.nodes[2].data_dir).unwrap().unwrap().addresses;
        if stored.contains(&addresses[0]) { Ok(()) } else { Err(format!("{stored:?}")) }
    });
    cluster.nodes.iter_mut().for_each(Node::kill9);
    let node = &mut cluster.nodes[2];
    (node.join, node.flags) = (vec![node.address.clone()], vec!["--rebuild".to_owned()]);
    node.start();
    node.wait_log("keeping the data until a leader agrees");
    let error = node.user().status().unwrap_err().to_string();
    assert!(error.contains("Authentication required"), "{error}");
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    eventually("the node is rebuilt", || {
        (cluster.nodes[2].count_set_aside() > 0).then_some(()).ok_or(String::new())
    });
    wait_voter(&cluster.nodes[2]);
}

#[test]
fn a_member_that_has_lost_its_key_gets_it_for_the_password() {
    let mut cluster = start_with_auth(3);
    let node = &mut cluster.nodes[2];
    node.kill9();
    fs::write(node.data_dir.join("node-key"), "RAFTKEYS").unwrap();
    node.start();
    assert!(!node.wait_for_end().success() && node.log().contains("node-key is damaged"));
    fs::remove_file(node.data_dir.join("node-key")).unwrap();
    node.start();
    wait_voter(node);
}

#[test]
fn a_running_cluster_changes_over_to_tls() {
    let mut cluster = Cluster::of(3, &[]);
    let dir = cluster.dir.path().to_owned();
    for ca in ["ours", "theirs"] {
        let mut command = cachecli_command();
        command.args(["cert", "any", "--dir", ca]).current_dir(&dir).output().unwrap();
    }
    let certify = |node: &mut Node, ca: &str| {
        let files = [("cert", "any.crt"), ("key", "any.key"), ("ca", "ca.crt")];
        let flag = |(flag, file)| format!("--tls-{flag}={}/{ca}/{file}", dir.display());
        node.flags = files.map(flag).into();
        start(node, "");
    };
    let require = SecurityChange::RequireTls(true);
    for (node, ca) in [(0, "ours"), (1, "ours"), (2, "theirs"), (2, "ours")] {
        let leader = &cluster.nodes[cluster.wait_leader()];
        let error = call(leader, Request::Secure(require.clone())).unwrap_err();
        assert!(error.contains("no working certificate"), "{error}");
        assert!(node > 0 || error.contains("node3"), "{error}");
        certify(&mut cluster.nodes[node], ca);
        cluster.wait_serving(node);
    }
    let (load, old) = (Load::start(&cluster, "load", 3), keys(&cluster.nodes[0]));
    let (node, mut user) = (&cluster.nodes[0], cluster.user());
    let status = wait_status(node, |_| true);
    let hello = hello(status.cluster, Some(status.node));
    let link = async { dial(&node.peer_address, &hello, &*access_of(node).await, PATIENCE).await };
    let mut plain = user.ask(async |_| link.await).unwrap().0.talk;
    secure(node, require);
    let end = user.ask(async |_| plain.receive().await).err().unwrap();
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    secure(&cluster.nodes[0], SecurityChange::NewNodeKey);
    wait_new_key(&cluster, &old);
    cluster.user().set("large", vec![7; 8 << 20]).unwrap();
    crate::serving::many_nodes::all_agree(&cluster, &load.stop());

    cluster.nodes[0].flags.push("--tls=only".to_owned());
    cluster.nodes[0].restart();
    cluster.add_joining();
    let node = &mut cluster.nodes[3];
    node.join.truncate(1);
    node.start();
    node.wait_log("requires TLS");
    certify(node, "theirs");
    node.wait_log("TLS failed");
    assert!(keys(node).is_empty());
    certify(node, "ours");
    wait_voter(node);
    assert_eq!(node.user().get("large").unwrap().unwrap().len(), 8 << 20);
}

#[test]
fn a_node_that_asks_to_join_needs_a_proof_to_get_the_ring_or_replace_a_member() {
    let mut cluster = start_with_auth(3);
    cluster.nodes[0].wait_log("admitted the newcomer \"node2\" from 127.");
    cluster.nodes[0].wait_log(&format!("\"node2\" at {:?}", cluster.nodes[1].peer_address));
    cluster.add();
    cluster.nodes[2].kill9();
    let [_, member, old, keyless] = &mut cluster.nodes[..] else { panic!("four nodes run") };
    keyless.join = vec![keyless.address.clone()];
    (keyless.name, keyless.flags) = (old.name.clone(), vec!["--rebuild".to_owned()]);
    keyless.peer_address.clone_from(&old.peer_address);
    keyless.start();
    wait_status(keyless, |_| true);
    let mut hello = hello(5, None);
    (hello.sender.name, hello.peer_address) = (keyless.name.clone(), keyless.peer_address.clone());
    let answer = member.user().ask(async |_| {
        let access = access_of(member).await;
        let opened = open(&member.peer_address, &hello, Intent::Join, &access, PATIENCE).await;
        opened?.talk.receive().await
    });
    let error = answer.err().unwrap().to_string();
    assert!(error.contains("can't be given the node key") && keys(keyless).is_empty(), "{error}");
    assert_eq!(wait_status(member, |_| true).members.len(), 3);
}

#[test]
fn members_refuse_impossible_rings_and_strangers_displace_no_proved_handshake() {
    let cluster = Cluster::of(2, &[]);
    let (leader, own) = (cluster.wait_leader(), keys(&cluster.nodes[0]));
    for (number, term, offered, said) in [
        (leader, 0, own.clone(), "doesn't follow the leader"),
        (1 - leader, u64::MAX, own.clone(), "doesn't follow the leader"),
        (1 - leader, 0, vec![NodeKey([7; 32])], "none of its own"),
    ] {
        let node = &cluster.nodes[number];
        let (status, address) = (wait_status(node, |_| true), &node.peer_address);
        let hello = hello(status.cluster, Some(status.node));
        let answer = node.user().ask(async |_| {
            let (access, none, mut flood) = (access_of(node).await, Access::default(), Vec::new());
            let mut talk = open(address, &hello, Intent::Deliver, &access, PATIENCE).await?.talk;
            talk.receive().await?;
            for _ in 0..70 {
                let mut stream = TcpStream::connect(address)?;
                stream.write_all(b"R")?;
                flood.push((stream, open(address, &hello, Intent::Join, &none, PATIENCE).await?));
            }
            let ring = KeyRing { stamp: (term, 9), keys: offered, ..access.ring() };
            talk.send(Step::Ring(ring)).await?;
            talk.receive().await
        });
        let error = answer.err().unwrap().to_string();
        assert!(error.contains(said) && keys(node) == own, "{error}");
    }
}

#[test]
fn a_node_is_rebuilt_during_a_key_rotation_and_joins_no_cluster_without_authentication() {
    let mut cluster = start_with_auth(3);
    cluster.add();
    let mut other = cluster.nodes.pop().unwrap();
    other.start();
    wait_voter(&other);
    let old = keys(&cluster.nodes[2]);
    cluster.nodes[2].kill9();
    secure(&cluster.nodes[0], SecurityChange::NewNodeKey);
    cluster.nodes[0].wait_log("generated a new node key");
    let node = &mut cluster.nodes[2];
    node.join.insert(0, other.address.clone());
    node.flags = vec!["--rebuild".to_owned()];
    // The node can't take part, so it gets the new key only by its old one.
    fs::remove_file(node.data_dir.join("journal-0000000000000001")).unwrap();
    node.start();
    node.wait_log("proved neither");
    wait_voter(node);
    wait_new_key(&cluster, &old);
}

#[test]
fn a_cluster_that_has_lost_all_keys_gets_a_new_one_offline() {
    let mut cluster = start_with_auth(3);
    let dir = cluster.nodes[0].data_dir.clone();
    let generate_key = || cached().args(["new-node-key", "--data-dir"]).arg(&dir).output().unwrap();
    assert!(String::from_utf8_lossy(&generate_key().stderr).contains("stop its node"));
    cluster.nodes.iter_mut().for_each(Node::kill9);
    assert!(String::from_utf8_lossy(&generate_key().stderr).contains("exists already"));
    cluster.nodes.iter().for_each(|it| fs::remove_file(it.data_dir.join("node-key")).unwrap());
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("cached new-node-key");
    cluster.nodes[0].kill9();
    assert!(generate_key().status.success());
    for node in &cluster.nodes[1..] {
        fs::copy(dir.join("node-key"), node.data_dir.join("node-key")).unwrap();
    }
    let generated = keys(&cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(|node| start(node, ""));
    secure(&cluster.nodes[0], SecurityChange::NewNodeKey);
    wait_new_key(&cluster, &generated);
}
