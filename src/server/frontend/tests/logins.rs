//! Tests of logins while the users change.

use super::fake::{End, Server};
use crate::acl::Users;
use crate::replica::group::SharedPush;
use crate::request::security::Rule;
use crate::request::{Reply, SecurityChange};
use crate::server::frontend::Output;
use crate::server::frontend::logins::gate::FAILED_LOGIN_DELAY;
use crate::server::frontend::net::connection::LOGIN_TIMEOUT;
use crate::util::format::Format;

/// The users after these changes of `default`.
fn users(format: Format, changes: &[&str]) -> Users {
    changes.iter().fold(Users::default(), |users, args| {
        let rules = args.split(' ').filter_map(|arg| Rule::parse(arg.as_bytes()).unwrap());
        let change = SecurityChange::SetUser { name: "default".into(), rules: rules.collect() };
        users.changed_in(format, 1, &change).unwrap()
    })
}

fn set_users(server: &mut Server, users: Users) {
    server.deliver(Output::Users(users.into()));
}

#[test]
fn an_ended_login_stays_ended() {
    for (format, password, sees_off) in [(Format::V2, ">pw", true), (Format::V3, "nopass", false)] {
        let mut server = Server::start();
        let client = server.connect_resp();
        set_users(&mut server, users(format, &[password]));
        assert_eq!(server.ask(&client, "AUTH default pw\r\nGET k"), "+OK\r\n$-1\r\n");
        if sees_off {
            set_users(&mut server, users(format, &[password, "off"]));
        }
        set_users(&mut server, users(format, &[password, "off", "on"]));
        assert!(server.ask(&client, "GET k").starts_with("-NOAUTH"), "{format}");
        assert_eq!(server.ask(&client, "AUTH default pw\r\nGET k"), "+OK\r\n$-1\r\n");
    }
}

#[test]
fn a_joining_node_admits_its_operator_and_tells_other_clients_to_try_later() {
    let mut server = Server::start();
    let [operator, client, silent] = [(); 3].map(|()| server.connect_resp());
    set_users(&mut server, users(Format::V3, &[">old"]).provisional());
    assert_eq!(server.ask(&operator, "AUTH old\r\nPING"), "+OK\r\n+PONG\r\n");
    assert!(server.ask(&client, "GET k\r\nAUTH new").starts_with("-BUSY this node doesn't know"));
    server.wait(FAILED_LOGIN_DELAY);
    assert!(server.read_all(&client).starts_with("-LOADING"));

    let http = server.connect("");
    for _ in 0..3 {
        let response = server.ask(&http, "GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\n");
        assert!(response.contains(" 503 ") && response.contains("Retry-After"), "{response}");
        server.wait(LOGIN_TIMEOUT / 2);
    }
    assert!(silent.is_closed(), "strangers could use up the connections that operators need");

    set_users(&mut server, users(Format::V3, &[">new"]));
    assert!(server.ask(&operator, "GET k").starts_with("-NOAUTH"));
}

#[test]
fn a_url_with_a_password_reaches_no_reply_and_no_replica() {
    let mut server = Server::start();
    let client = server.connect("");
    for line in ["JOIN a redis://u:sesame@h:1", "JOIN u:sesame@h h:1", "LEAVE h?password=sesame"] {
        let reply = server.ask(&client, line);
        assert!(reply.starts_with("ERR") && !reply.contains("sesame"), "{reply}");
    }
}

/// Pushes a message to the client with this number. Returns whether it has got anything.
fn is_pushed(server: &mut Server, client: &End, id: u64) -> bool {
    let resp3 = ">1\r\n+private\r\n".into();
    server.deliver(Output::Push(SharedPush { to: [id].into(), resp3, ..SharedPush::default() }));
    !server.read_all(client).is_empty()
}

#[test]
fn pushes_end_with_the_login_or_the_permission() {
    let cases = [
        ("MONITOR", "-monitor", "-get"),
        ("CLIENT TRACKING ON BCAST", "-client|tracking", "-get"),
        ("CLIENT TRACKING ON", "resetkeys ~app:*", "resetkeys %R~*"),
        ("SUBSCRIBE news", "-subscribe", "-psubscribe"),
        ("PSUBSCRIBE n*", "resetchannels &news", "-subscribe"),
    ];
    for (command, loss, harmless) in cases {
        for ending in [loss, "off", ">password"] {
            let mut server = Server::start();
            let client = server.connect_resp();
            server.ask(&client, "HELLO 3");
            client.write(format!("{command}\r\n"));
            server.poll();
            let done = server.take_requests().into_iter().map(|(ticket, _)| (ticket, Reply::Done));
            server.deliver(Output::Replies(done.collect()));
            server.read_all(&client);

            set_users(&mut server, users(Format::V3, &[harmless]));
            assert!(is_pushed(&mut server, &client, 1), "{command} after {harmless}");
            set_users(&mut server, users(Format::V3, &[harmless, ending]));
            assert!(!is_pushed(&mut server, &client, 1), "{command} after {ending}");
            server.read_to_close(&client);
        }
    }
}

#[test]
fn a_subscription_that_is_not_confirmed_yet_ends_with_the_permission_too() {
    for ending in ["resetchannels", "off"] {
        let mut server = Server::start();
        let client = server.connect_resp();
        server.ask(&client, "HELLO 3");
        client.write("SUBSCRIBE news\r\nUNSUBSCRIBE news\r\n");
        server.poll();
        let done = server.take_requests().into_iter().map(|(ticket, _)| (ticket, Reply::Done));
        let done = Vec::from_iter(done);

        set_users(&mut server, users(Format::V3, &[ending]));
        is_pushed(&mut server, &client, 1);
        server.deliver(Output::Replies(done));
        let sent = server.read_to_close(&client);
        assert!(!sent.contains("private"), "{ending}: {sent}");
    }
}

#[test]
fn a_monitor_gets_no_lines_that_have_waited_when_its_permission_ends() {
    let mut server = Server::start();
    let [monitor, client] = [(); 2].map(|()| server.connect_resp());
    assert_eq!(server.ask(&monitor, "MONITOR"), "+OK\r\n");
    server.ask(&client, "ECHO public");
    assert!(server.read_all(&monitor).contains("public"));

    client.write("ECHO private\r\n");
    server.poll();
    set_users(&mut server, users(Format::V3, &["-monitor"]));
    assert_eq!(server.read_to_close(&monitor), "");
}

#[test]
fn the_target_of_a_redirect_is_closed_when_its_tracker_loses_the_permission() {
    for ending in ["-client|tracking", ">password"] {
        let mut server = Server::start();
        let [tracker, target] = [(); 2].map(|()| server.connect_resp());
        server.ask(&target, "HELLO 3");
        server.ask(&tracker, "CLIENT TRACKING ON BCAST REDIRECT 2");

        set_users(&mut server, users(Format::V3, &["-get"]));
        assert!(is_pushed(&mut server, &target, 2));
        set_users(&mut server, users(Format::V3, &[ending]));
        assert!(!is_pushed(&mut server, &target, 2) && target.is_closed(), "{ending}");
    }
}
