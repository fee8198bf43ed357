//! A change of permissions takes effect at once, on every node and open connection.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use raftcache::request::{Command, ErrorKind, Key, Reply, Request, SecurityChange};

use super::connections::{Raw, Resp, basic, codes, http, login};
use super::{admin, assert_has, cluster_with_auth, node_with_auth};
use crate::support::processes::Node;
use crate::support::resp_client::RespClient;

/// Sends a read, a write, or a request that the node answers itself, by its number.
type Connection = Box<dyn FnMut(usize) -> String>;

/// Connects as the user `app` in each protocol.
fn connect(node: &Node) -> [Connection; 4] {
    let (mut resp, [mut text, mut binary, mut http]) = (Resp::to(node), [node; 3].map(Raw::to));
    resp.expect("AUTH app pw => +OK");
    assert_eq!(text.text("AUTH app pw"), "Success");
    assert_eq!(binary.binary(login("app", "pw")), Reply::Done);
    let lines = ["GET k", "SET k v", "PING"];
    let routes = ["GET /key/k", "POST /api/v1/key/k/v", "GET /status"];
    let (get, set) = (Command::Get(Key::new("k")), Command::set(Key::new("k"), "v"));
    let requests = [Request::run(get), Request::run(set), Request::Ping];
    [
        Box::new(move |i| resp.ask(lines[i])),
        Box::new(move |i| text.text(lines[i])),
        Box::new(move |i| match binary.binary(requests[i].clone()) {
            Reply::Error(kind, why) => kind.with_word(&why),
            _ => "+OK".to_owned(),
        }),
        // Each request over HTTP is a login of its own.
        Box::new(move |i| http.http(routes[i], &basic("app:pw")).replace("WRONGPASS", "NOAUTH")),
    ]
}

#[test]
fn the_first_request_after_a_change_is_checked_against_the_new_permissions() {
    let cluster = cluster_with_auth(&[]);
    let mut admins: Vec<_> = cluster.nodes.iter().map(admin).collect();
    admins[0].expect("SET k v => +OK; ACL SETUSER app on >pw ~* +@all => +OK");
    for (number, mut ask) in cluster.nodes.iter().flat_map(connect).enumerate() {
        let admin = &mut admins[number % 3];
        for (requests, revoke, denial) in [
            (0..3, "-@all", "NOPERM User app has no permissions to run the '"),
            (0..1, "resetkeys %W~k", "NOPERM User app has no permissions to access the 'k' key"),
            (1..2, "resetkeys %R~k", "NOPERM User app has no permissions to access the 'k' key"),
        ] {
            for request in requests {
                admin.expect(&format!("ACL SETUSER app {revoke} => +OK"));
                assert_has(&ask(request), denial);
                admin.expect("ACL SETUSER app on ~* +@all => +OK");
                let reply = ask(request);
                let successes = ["$v", "+", "v", "Success", "PONG", "HTTP/1.1 20"];
                assert!(successes.iter().any(|it| reply.starts_with(it)), "{number}: {reply}");
            }
        }
    }
    let mut clients: Vec<_> = cluster.nodes.iter().map(connect).collect();
    // HTTP, the last of the four protocols, logs in anew with each request.
    for (rule, denied) in [("off", 4), ("on", 3)] {
        admins[0].expect(&format!("ACL SETUSER app {rule} => +OK"));
        for ask in clients.iter_mut().flat_map(|protocols| &mut protocols[..denied]) {
            (0..3).for_each(|request| assert_has(&ask(request), "NOAUTH"));
        }
    }
}

#[test]
fn a_transaction_is_authorised_again_at_exec_and_a_deleted_user_is_disconnected() {
    let cluster = cluster_with_auth(&[]);
    let mut admin = admin(&cluster.nodes[0]);
    for node in &cluster.nodes {
        let mut app = Resp::to(node);
        for (queued, revoke) in [("SET k v", "-set"), ("GET k", "resetkeys"), ("ACL LIST", "-acl")]
        {
            admin.expect("ACL SETUSER app on >pw ~* +@all => +OK");
            app.expect(&format!("AUTH app pw => +OK; MULTI => +OK; {queued} => +QUEUED"));
            admin.expect(&format!("ACL SETUSER app {revoke} => +OK"));
            // PING makes a follower catch up. Until then it may queue what EXEC will refuse.
            app.expect("EXEC => -NOPERM; PING => +PONG; MULTI => +OK");
            app.expect(&format!("{queued} => -NOPERM; EXEC => -EXECABORT"));
        }
        app.expect("READONLY => +OK; MULTI => +OK; CONFIG RESETSTAT => +QUEUED");
        admin.expect("ACL SETUSER app -config => +OK");
        app.expect("EXEC => -NOPERM");
        admin.expect("DBSIZE => :0; ACL DELUSER app none => :1");
        assert!(app.0.is_closed());
    }
}

#[test]
fn administration_needs_its_category() {
    let cluster = node_with_auth(&[]);
    let (node, mut admin) = (&cluster.nodes[0], admin(&cluster.nodes[0]));
    for (rules, is_denied) in [("+@all -@admin", true), ("-@all +@admin", false)] {
        admin.expect(&format!("ACL SETUSER app on >pw ~* {rules} => +OK"));
        let (mut resp, mut binary) = (Resp::to(node), Raw::to(node));
        assert_eq!(binary.binary(login("app", "pw")), Reply::Done);
        for request in [
            Request::Join { name: node.name.clone(), peer_address: node.peer_address.clone() },
            Request::Leave { name: "none".into() },
            Request::Transfer { to: Some("none".into()) },
            Request::Promote { name: "none".into() },
            Request::Upgrade { check: true },
            Request::Replace { old: "none".into(), peer_address: node.peer_address.clone() },
            Request::Found { without: Vec::new() },
            Request::Backup(raftcache::request::BackupStep::Begin),
            Request::Secure(SecurityChange::RequirePassword),
            Request::Secure(SecurityChange::DeleteUsers(vec!["none".into()])),
        ] {
            let reply = binary.binary(request.clone());
            let is_denial = matches!(reply, Reply::Error(ErrorKind::NoPermission, _));
            assert_eq!(is_denial, is_denied, "{request:?}: {reply:?}");
        }
        for right in ["join", "leave", "transfer", "upgrade", "backup"] {
            assert_has(&admin.ask("ACL CAT admin"), right);
            assert_eq!(admin.ask(&format!("ACL DRYRUN app {right}")) != "+OK", is_denied);
        }
        resp.expect("AUTH app pw => +OK");
        for line in ["CONFIG SET slowlog-max-len 9", "ACL SETUSER other", "ACL LIST"] {
            assert_eq!(resp.ask(line).starts_with("-NOPERM"), is_denied, "{line}");
        }
        assert_eq!(Raw::to(node).finish("AUTH app pw\nLEAVE none\n").contains("NOPERM"), is_denied);
        let response = http(node, "DELETE /api/v1/node/none", &basic("app:pw"));
        assert_eq!(codes(&response) == "403", is_denied);
    }
}

#[test]
fn every_node_closes_the_monitors_and_trackers_of_a_user_that_is_turned_off() {
    let cluster = cluster_with_auth(&["--io-threads=2"]);
    let mut admin = admin(&cluster.nodes[0]);
    admin.expect("ACL SETUSER app on >pw ~* +@all => +OK; ACL SETUSER other on >pw +@all => +OK");
    let mut listeners = Vec::new();
    for node in &cluster.nodes {
        let [mut target, mut tracker, mut monitor] = ["other", "app", "app"].map(|user| {
            let mut client = RespClient::to(&node.address);
            client.ask(&["HELLO", "3", "AUTH", user, "pw"]);
            client
        });
        let id = target.ask(&["CLIENT", "ID"]).integer().unwrap().to_string();
        let tracking = tracker.ask(&["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", &id]);
        assert_eq!([tracking.text(), monitor.ask(&["MONITOR"]).text()], ["+OK"; 2]);
        listeners.extend([target, tracker, monitor]);
    }
    admin.expect("ACL SETUSER app off => +OK; SET private 1 => +OK");
    assert!(listeners.iter_mut().all(RespClient::is_closed));
}

/// A follower passes on the reply to a change before it has applied the change itself.
#[test]
fn a_monitor_at_a_follower_sees_nothing_that_follows_the_end_of_its_login() {
    let cluster = cluster_with_auth(&[]);
    for node in cluster.nodes.iter().cycle().take(9) {
        let mut admin = admin(node);
        admin.expect("ACL SETUSER app on >pw ~* +@all => +OK");
        let mut monitor = TcpStream::connect(&node.address).unwrap();
        monitor.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        monitor.write_all(b"HELLO 2 AUTH app pw\r\nMONITOR\r\n").unwrap();
        let mut lines = BufReader::new(monitor).lines().map_while(Result::ok);
        assert!(lines.any(|line| line == "+OK"));
        admin.expect("SET public 1 => +OK");
        assert!(lines.any(|line| line.contains("public")));
        admin.expect("ACL SETUSER app off => +OK");
        admin.expect("SET private 1 => +OK");
        assert_eq!(lines.find(|line| line.contains("private")), None);
    }
}
