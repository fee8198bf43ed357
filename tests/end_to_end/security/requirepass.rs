//! Nodes whose `requirepass` differs from the password of their cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use raftcache::request::warnings::{Kind, Warning};

use crate::support::processes::{Cluster, Node, User, cachecli_command, cached, eventually};
use crate::support::resp_client::RespClient;

/// Starts or restarts a node with this `requirepass`.
pub fn start_with(node: &mut Node, password: &str) {
    if node.is_running() {
        assert!(node.sigterm().success());
    }
    // By default, such a node takes plain lines for commands of Redis.
    node.flags
        .retain(|flag| !flag.starts_with("--requirepass") && !flag.starts_with("--plain-lines"));
    node.flags.push("--plain-lines=text".to_owned());
    node.flags.push(format!("--requirepass={password}"));
    node.start_afresh();
}

fn user_with(node: &Node, password: &str) -> User {
    let mut user = node.user();
    user.client = user.client.with_login("default", password);
    user
}

/// Waits until a client with this password can write at a node, and the node has caught up.
pub fn wait_served(node: &Node, password: &str) {
    eventually(&format!("{} serves {password}", node.name), || {
        user_with(node, password).set("key", "value").map_err(|error| error.to_string())?;
        let mut client = RespClient::to(&node.address);
        client.ask(&["AUTH", password]);
        let reply = client.ask(&["PING"]).text();
        if reply == "+PONG" { Ok(()) } else { Err(reply) }
    });
}

pub fn admits(node: &Node, password: &str) -> bool {
    RespClient::to(&node.address).ask(&["AUTH", password]).text() == "+OK"
}

/// Waits until exactly these are a node's warnings, and returns their texts.
pub fn wait_warnings(node: &Node, password: &str, kinds: &[Kind]) -> String {
    eventually(&format!("{} warns of {kinds:?}", node.name), || {
        let texts = user_with(node, password).status().map_err(|error| error.to_string())?.warnings;
        let found = Vec::from_iter(texts.iter().map(|text| Warning::read(text).row().kind));
        if found == kinds { Ok(texts.join("\n")) } else { Err(texts.join("\n")) }
    })
}

/// Runs `cachecli`, checks its exit code, and returns all that it has printed.
#[track_caller]
pub fn cli(node: &Node, password: &str, args: &[&str], code: i32) -> String {
    let mut command = cachecli_command();
    command.env("CACHED_PASSWORD", password).args(["--addr", &node.address]).args(args);
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    text
}

pub fn add_password(node: &Node, login: &str, new: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, new).unwrap();
    let path = file.path().to_str().unwrap();
    cli(node, login, &["passwd", "--watch=1ms", "--new-password-file", path], 0);
}

/// Starts all nodes of a cluster with this password, one after the other.
pub fn start_all(cluster: &mut Cluster, password: &str) {
    for node in &mut cluster.nodes {
        start_with(node, password);
        wait_served(node, password);
        node.wait_log("has recorded");
    }
}

pub fn unstarted(count: usize) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    (0..count).for_each(|_| _ = cluster.add_joining());
    cluster
}

fn three_with(password: &str) -> Cluster {
    let mut cluster = unstarted(3);
    start_all(&mut cluster, password);
    cluster
}

/// Restarts one node after the other with this password.
pub fn roll_out(nodes: &mut [Node], password: &str) {
    for node in nodes {
        start_with(node, password);
        wait_served(node, password);
    }
}

/// Sends these bytes on a new connection, and returns all that the node answers.
fn exchange(node: &Node, bytes: &str) -> String {
    let mut stream = TcpStream::connect(&node.address).unwrap();
    stream.write_all(bytes.as_bytes()).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    replies
}

/// Sends this line, and then a GET of the key `k`, in the text protocol.
fn text_get(node: &Node, first_line: &str) -> String {
    exchange(node, &format!("{first_line}\nGET k\nQUIT\n"))
}

/// Checks that a password works in each protocol, for writes and for reads.
pub fn assert_works_in_all_protocols(node: &Node, password: &str) {
    let mut client = RespClient::to(&node.address);
    assert_eq!(client.ask(&["AUTH", password]).text(), "+OK");
    assert_eq!(client.ask(&["EVAL", "return redis.call('SET', 'k', 'a')", "0"]).text(), "+OK");
    assert_eq!(user_with(node, password).get("k").unwrap().unwrap(), "a");

    let head = format!("Host: localhost\r\nAuthorization: Bearer {password}\r\nConnection: close");
    let put = format!("PUT /v1/keys/k HTTP/1.1\r\n{head}\r\nContent-Length: 1\r\n\r\nb");
    let response = exchange(node, &put);
    assert!(response.starts_with("HTTP/1.1 20"), "{response}");

    assert_eq!(text_get(node, &format!("AUTH default {password}")), "Success\nb\nSuccess\n");
}

#[test]
fn an_edited_password_works_in_all_protocols_at_its_own_node_and_at_no_other() {
    let mut cluster = three_with("old");
    roll_out(&mut cluster.nodes[2..], "new");
    cli(&cluster.nodes[0], "old", &["transfer", "node1"], 0);

    assert_works_in_all_protocols(&cluster.nodes[2], "new");
    assert_works_in_all_protocols(&cluster.nodes[2], "old");
    assert!(!admits(&cluster.nodes[0], "new") && !admits(&cluster.nodes[1], "new"));
    let warning = wait_warnings(&cluster.nodes[2], "new", &[Kind::PasswordOnlyHere]);
    assert!(warning.contains("node1, node2;"), "{warning}");

    // Neither password can be retired by a login that is only local.
    assert!(cli(&cluster.nodes[2], "new", &["passwd", "--retire"], 4).contains("have: node3."));
    assert!(cli(&cluster.nodes[0], "old", &["passwd", "--retire"], 0).contains("have: node3."));

    // The login has the permissions of its user, and ends when that is turned off.
    let mut local = RespClient::to(&cluster.nodes[2].address);
    local.ask(&["AUTH", "new"]);
    cli(&cluster.nodes[0], "old", &["acl", "setuser", "default", "-del"], 0);
    assert!(local.ask(&["DEL", "k"]).text().starts_with("-NOPERM"));
    cli(&cluster.nodes[0], "old", &["acl", "setuser", "admin", "on", ">other", "+@all"], 0);
    cli(&cluster.nodes[0], "old", &["acl", "setuser", "default", "off"], 0);
    assert!(local.ask(&["SET", "k", "c"]).text().starts_with("-NOAUTH"));
    assert!(!admits(&cluster.nodes[2], "new"));
}

#[test]
fn an_edited_password_admits_a_newcomer_only_at_its_own_node() {
    let mut cluster = unstarted(2);
    start_all(&mut cluster, "old");
    roll_out(&mut cluster.nodes[1..], "new");

    let newcomer = cluster.add();
    cluster.nodes[newcomer].join = vec![cluster.nodes[0].address.clone()];
    start_with(&mut cluster.nodes[newcomer], "new");
    cluster.nodes[newcomer].wait_log("the node's password is wrong");

    cluster.nodes[newcomer].join = vec![cluster.nodes[1].address.clone()];
    roll_out(&mut cluster.nodes[newcomer..], "new");
    assert!(!admits(&cluster.nodes[0], "new"));

    // A client with that password can add a waiting node by the binary JOIN.
    let waiting = cluster.add();
    cluster.nodes[waiting].start_afresh();
    let Node { name, peer_address, .. } = &cluster.nodes[waiting];
    eventually("the node is added", || {
        let mut user = user_with(&cluster.nodes[1], "new");
        let joined = user.ask(async |client| client.join(name.clone(), peer_address.clone()).await);
        joined.map_err(|error| error.to_string())
    });
    wait_served(&cluster.nodes[waiting], "old");
}

#[test]
fn a_member_that_loses_its_disk_during_a_rollout_rejoins_with_the_new_password() {
    let mut cluster = three_with("old");
    let list = cluster.addresses();
    roll_out(&mut cluster.nodes[..2], "new");

    let node = &mut cluster.nodes[2];
    node.kill9();
    std::fs::remove_dir_all(&node.data_dir).unwrap();
    node.join = list;
    node.flags.push("--rebuild".to_owned());
    roll_out(&mut cluster.nodes[2..], "new");
    wait_only_password(&cluster, "new", "old");
}

/// Waits until all nodes refuse the old password, and have no warning.
pub fn wait_only_password(cluster: &Cluster, new: &str, old: &str) {
    for node in &cluster.nodes {
        wait_warnings(node, new, &[]);
        assert!(!admits(node, old), "{}", node.name);
    }
}

#[test]
fn the_old_password_ends_with_the_last_restart_and_not_with_a_mistyped_file() {
    let mut cluster = three_with("old");
    roll_out(&mut cluster.nodes[..2], "new");
    roll_out(&mut cluster.nodes[2..], "nwe");
    for node in &cluster.nodes {
        wait_warnings(node, "old", &[Kind::PasswordOnlyHere]);
        wait_served(node, "old");
    }

    roll_out(&mut cluster.nodes[2..], "new");
    wait_only_password(&cluster, "new", "old");
}

#[test]
fn an_outdated_file_brings_a_retired_password_back_only_at_its_own_node() {
    let mut cluster = three_with("leaked");
    roll_out(&mut cluster.nodes, "current");
    wait_only_password(&cluster, "current", "leaked");

    eventually("the node has recorded both", || {
        let log = cluster.nodes[2].log();
        if log.matches("has recorded").count() == 2 { Ok(()) } else { Err(log) }
    });
    roll_out(&mut cluster.nodes[2..], "leaked");
    wait_warnings(&cluster.nodes[2], "current", &[Kind::PasswordOnlyHere]);
    assert!(!admits(&cluster.nodes[0], "leaked") && !admits(&cluster.nodes[1], "leaked"));

    // This is the advice of that warning.
    roll_out(&mut cluster.nodes[2..], "current");
    for node in &cluster.nodes {
        wait_warnings(node, "current", &[]);
        assert!(!admits(node, "leaked"));
    }
}

#[test]
fn a_password_that_was_retired_before_a_restart_stays_retired_also_after_a_rebuild() {
    let mut cluster = three_with("first");
    add_password(&cluster.nodes[0], "first", "leaked");
    for node in &cluster.nodes {
        let file = node.data_dir.join("redis-passwords");
        eventually("the node remembers it", || std::fs::read(&file).map_err(|why| why.to_string()));
    }
    add_password(&cluster.nodes[0], "leaked", "current");
    cli(&cluster.nodes[0], "current", &["passwd", "--retire"], 0);

    for node in &mut cluster.nodes {
        start_with(node, "leaked");
        wait_served(node, "current");
    }
    for node in &cluster.nodes {
        wait_warnings(node, "current", &[Kind::PasswordUnknown]);
        assert!(!admits(node, "leaked"));
    }

    // The node's record outlives its data, so the next outdated file is refused too.
    let node = &mut cluster.nodes[2];
    node.flags.push("--rebuild".to_owned());
    start_with(node, "current");
    node.wait_log("the old data directory is now");
    wait_served(node, "current");
    node.flags.retain(|flag| flag != "--rebuild");
    start_with(node, "leaked");
    wait_served(node, "current");
    assert!(!admits(node, "leaked"));

    // The operator wants that password after all, and follows the advice.
    add_password(&cluster.nodes[0], "current", "leaked");
    wait_warnings(&cluster.nodes[0], "leaked", &[Kind::OldPasswordValid]);
    cli(&cluster.nodes[0], "leaked", &["passwd", "--retire"], 0);
    for node in &cluster.nodes {
        wait_warnings(node, "leaked", &[]);
        assert!(!admits(node, "current"));
    }
}

#[test]
fn a_node_with_a_requirepass_serves_in_a_cluster_without_authentication_until_the_advice_ends_that()
{
    let mut cluster = Cluster::of(2, &[]);
    roll_out(&mut cluster.nodes[1..], "secret");
    let [open, guarded] = &cluster.nodes[..] else { panic!() };
    assert_works_in_all_protocols(guarded, "secret");
    assert_eq!(open.user().get("k").unwrap().unwrap(), "b");

    let mut stranger = RespClient::to(&guarded.address);
    assert!(stranger.ask(&["AUTH", "default", "guess"]).text().starts_with("-WRONGPASS"));
    for command in [&["GET", "k"][..], &["ACL", "SETUSER", "intruder", "on", "nopass"], &["INFO"]] {
        assert!(stranger.ask(command).text().starts_with("-NOAUTH"), "{command:?}");
    }
    assert!(guarded.http_get("/v1/keys/k").contains(" 401 "));
    assert!(text_get(guarded, "AUTH default guess").contains("NOAUTH"));
    assert!(guarded.user().get("k").is_err());

    let status = cli(guarded, "secret", &["status"], 0);
    assert!(
        status.contains("--new-password-file") && !status.contains("can reach keys"),
        "{status}"
    );
    add_password(guarded, "secret", "secret");
    cli(guarded, "secret", &["passwd", "--require", "--watch=1ms"], 0);
    for node in &cluster.nodes {
        wait_warnings(node, "secret", &[]);
    }
    assert!(open.user().get("k").is_err());
}

#[test]
fn a_recovered_node_keeps_its_record_so_its_outdated_file_is_no_edit() {
    let mut cluster = unstarted(1);
    start_all(&mut cluster, "leaked");
    let node = &mut cluster.nodes[0];
    add_password(node, "leaked", "current");
    cli(node, "current", &["passwd", "--retire"], 0);

    assert!(node.sigterm().success());
    let output = cached()
        .args(["recover", "--unsafe-new-cluster", "--data-dir"])
        .arg(&node.data_dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    for _ in 0..2 {
        start_with(node, "leaked");
        wait_served(node, "current");
        wait_warnings(node, "current", &[Kind::PasswordUnknown]);
        assert!(!admits(node, "leaked"));
    }
}

#[test]
fn after_nopass_the_first_step_of_passwd_locks_no_client_out() {
    let mut cluster = unstarted(1);
    start_all(&mut cluster, "first");
    let node = &cluster.nodes[0];
    cli(node, "first", &["acl", "setuser", "default", "nopass"], 0);
    node.user().set_patiently("key", "without a password");

    add_password(node, "first", "second");
    node.user().set("key", "still without one").unwrap();
}

#[test]
fn a_variable_that_contradicts_the_file_is_no_edit() {
    let cluster = unstarted(1);
    let file = cluster.dir.path().join("redis.conf");
    std::fs::write(&file, "requirepass current\n").unwrap();
    let node = &cluster.nodes[0];
    let start = |variable: Option<&str>| {
        let mut command = cached();
        command.arg(&file).arg("--data-dir").arg(&node.data_dir);
        command.args(["--listen", &node.address, "--peer-listen", &node.peer_address]);
        command.env("CACHED_EXIT_WITH_STDIN", "1").env("RAFTCACHE_NO_LISTENING", "1");
        command.envs(variable.map(|password| ("CACHED_PASSWORD", password)));
        command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()
    };

    for variable in [None, Some("of-the-shell")] {
        let mut process = start(variable);
        wait_served(node, "current");
        assert!(!admits(node, "of-the-shell"));
        // This closes its input, which ends it.
        process.wait().unwrap();
    }
}

#[test]
fn shards_change_their_password_by_restarts_in_any_order() {
    let mut cluster = Cluster::empty(&[]);
    (0..2).for_each(|_| _ = cluster.add());
    cluster.nodes[1].flags.push("--shard=b".to_owned());
    for node in &mut cluster.nodes {
        start_with(node, "old");
        node.wait_log("has recorded");
    }
    cli(&cluster.nodes[0], "old", &["shards", "add", "--yes", &cluster.nodes[1].address], 0);

    // The further shard admits its password for the keys of both shards, and changes no user.
    roll_out(&mut cluster.nodes[1..], "new");
    let mut user = user_with(&cluster.nodes[1], "new");
    for key in ["a", "b", "c", "d"] {
        user.set_patiently(key, "value");
    }
    assert!(cluster.nodes.iter().all(|node| user_with(node, "old").status().unwrap().keys > 0));
    let warning = wait_warnings(&cluster.nodes[1], "new", &[Kind::PasswordOnlyHere]);
    assert!(warning.ends_with("at the first shard"), "{warning}");
    assert!(!admits(&cluster.nodes[0], "new"));

    roll_out(&mut cluster.nodes[..1], "new");
    for node in &cluster.nodes {
        wait_warnings(node, "old", &[Kind::OldPasswordValid]);
    }
    cli(&cluster.nodes[1], "new", &["passwd", "--retire"], 0);
    for node in &cluster.nodes {
        wait_warnings(node, "new", &[]);
        assert!(!admits(node, "old"));
    }

    // A removed shard gets no users from the first one.
    cli(&cluster.nodes[0], "new", &["shards", "remove", "b"], 0);
    start_with(&mut cluster.nodes[1], "newest");
    cluster.nodes[1].wait_log("FILE` at this shard");
}
