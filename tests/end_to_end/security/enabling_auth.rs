//! Enabling authentication, changing and resetting a cluster's password, and restarts.

use raftcache::request::security::PasswordHash;
use raftcache::request::{Reply, Request, SecurityChange};

use super::connections::{Raw, Resp, basic, codes, http, login};
use super::requirepass::cli;
use super::{admin, assert_has, cluster_with_auth, node_with_auth, wait_for};
use crate::support::processes::{Cluster, Node, cached, contents, eventually};

fn status(node: &Node) -> String {
    http(node, "GET /status", &basic(":sesame"))
}

fn wait_for_equal_states(cluster: &Cluster) {
    let state = |node| {
        let mut client = Raw::to(node);
        assert_eq!(client.binary(login("", "sesame")), Reply::Done);
        let Reply::Status(status) = client.binary(Request::Status) else { panic!("no status") };
        (status.applied, status.state_hash)
    };
    eventually("the states are equal", || {
        let states: Vec<_> = cluster.nodes.iter().map(state).collect();
        states.iter().all(|it| *it == states[0]).then_some(()).ok_or(format!("{states:?}"))
    });
}

#[test]
fn a_cluster_enables_authentication_in_two_steps_and_counts_the_clients_without_its_password() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let secure =
        |change| matches!(Raw::to(node).binary(Request::Secure(change)), Reply::Answers(_));
    let assert_mode = |mode: &str, line| {
        assert_has(&status(node), &format!(r#""login":"{mode}""#));
        let metric = format!("raftcache_login_required {}\n", u8::from(mode == "required"));
        assert_has(&http(node, "GET /metrics", &basic(":sesame")), &metric);
        wait_for(line, || node.log());
    };
    assert_mode("open", "the cluster has no authentication");
    assert_eq!(codes(&http(node, "GET /status", &basic("of-a-proxy:x"))), "200");
    assert!(!secure(SecurityChange::RequirePassword));
    let (mut early, mut none, mut wrong) = (admin(node), Resp::to(node), Resp::to(node));

    assert!(secure(SecurityChange::OfferPassword(PasswordHash::of(b"sesame"))));
    assert_mode("optional", "still serves clients without its password");
    wrong.expect("AUTH wrong => +OK");
    let mut late = admin(node);
    for client in [&mut early, &mut none, &mut wrong, &mut late] {
        client.expect("SET k v => +OK");
    }
    wait_for("raftcache_anonymous_clients 2\n", || http(node, "GET /metrics", &basic(":sesame")));

    assert!(secure(SecurityChange::RequirePassword));
    assert_mode("required", "clients have to log in");
    [early, late].iter_mut().for_each(|client| client.expect("GET k => $v"));
    [none, wrong].iter_mut().for_each(|client| client.expect("GET k => -NOAUTH"));
    assert_has(&node.log(), r#"the user "default" made the password required"#);
}

#[test]
fn the_page_shows_no_wrong_password_as_a_login_while_the_password_is_optional() {
    let cluster = Cluster::one(&[]);
    let node = &cluster.nodes[0];
    let of_page =
        |login: &str| codes(&http(node, "GET /status", &format!("X-Requested-With: a\r\n{login}")));
    assert_eq!(of_page(&basic("of-a-proxy:x")), "200");

    cli(node, "sesame", &["passwd", "--watch=1ms"], 0);
    for (login, code) in [(":sesame", "200"), (":wrong", "401"), ("unknown:sesame", "401")] {
        assert_eq!(of_page(&basic(login)), code, "{login}");
        assert_eq!(codes(&http(node, "GET /status", &basic(login))), "200", "{login}");
    }
    assert_eq!(of_page(""), "200");
}

#[test]
fn a_password_changes_without_downtime_and_only_the_state_counts() {
    let mut cluster = node_with_auth(&[]);
    let node = &mut cluster.nodes[0];
    admin(node).expect(
        "ACL SETUSER default >next => +OK; AUTH next => +OK; AUTH sesame => +OK;
         ACL SETUSER default <sesame => +OK; AUTH sesame => -WRONGPASS; SET k v => +OK",
    );
    node.restart();
    Resp::to(node).expect("AUTH sesame => -WRONGPASS; AUTH next => +OK; GET k => $v");
    let warning = "this node was started with a password that";
    assert_has(&http(node, "GET /status", &basic(":next")), warning);
    wait_for(warning, || node.log());
}

#[test]
fn a_lost_password_is_reset_once_through_a_follower() {
    let mut cluster = cluster_with_auth(&[]);
    admin(&cluster.nodes[0]).expect(
        "SET k v => +OK; ACL SETUSER default reset => -ERR this would remove the last administrator;
         ACL SETUSER forgotten on >lost +@all => +OK; ACL SETUSER default reset => +OK",
    );
    let dir = cluster.nodes[1].data_dir.clone();
    let reset = |user, password| {
        let mut command = cached();
        command.args(["reset-password", "--user", user, "--data-dir"]).arg(&dir);
        let output = command.env("CACHED_PASSWORD", password).output().unwrap();
        format!("{} {}", output.status.success(), String::from_utf8_lossy(&output.stderr))
    };
    assert_has(&reset("default", "sesame"), "stop its node first");
    for user in ["rescue", "default"] {
        cluster.nodes[1].kill9();
        assert_has(&reset(user, ""), "the password has to be one line");
        assert_eq!(reset(user, "sesame"), "true ");
        cluster.nodes[1].start();
        wait_for("false", || dir.join("reset-password").exists().to_string());
        Resp::to(&cluster.nodes[2]).expect(&format!("AUTH {user} sesame => +OK; GET k => $v"));
    }
    wait_for_equal_states(&cluster);
}

#[test]
fn a_member_that_restarts_alone_still_requires_a_login_by_its_log_or_its_snapshot() {
    let mut cluster = cluster_with_auth(&["--snapshot-log-bytes=20000"]);
    admin(&cluster.nodes[0]).expect("ACL SETUSER app on >pw %R~a* &c +@read -keys => +OK");
    let users = admin(&cluster.nodes[0]).ask("ACL LIST");
    for has_snapshot in [false, true] {
        if has_snapshot {
            admin(&cluster.nodes[0]).expect(&format!("SET k {} => +OK", "v".repeat(50_000)));
            let files = || cluster.nodes[0].data_dir.read_dir().unwrap().flatten();
            let finished = || files().filter(|file| file.path().extension().is_none());
            wait_for("snapshot", || format!("{:?}", finished().collect::<Vec<_>>()));
        }
        cluster.nodes.iter_mut().for_each(Node::kill9);
        for (path, bytes) in contents(&cluster.nodes[0].data_dir) {
            assert!(!String::from_utf8_lossy(&bytes).contains("sesame"), "{path:?}");
        }
        let alone = &mut cluster.nodes[0];
        alone.start();
        Resp::to(alone).expect("INFO => -NOAUTH; CONFIG GET * => -NOAUTH; AUTH x => -WRONGPASS");
        assert_eq!(codes(&http(alone, "GET /v1/keys/k?consistency=stale", "")), "401");
        assert_has(&status(alone), r#""login":"required""#);
        assert_eq!(admin(alone).ask("ACL LIST"), users);
        cluster.nodes[1..].iter_mut().for_each(Node::start);
        for node in &cluster.nodes {
            wait_for("$-1", || admin(node).ask("GET none"));
            assert_eq!(admin(node).ask("ACL LIST"), users);
        }
        wait_for_equal_states(&cluster);
    }
}
