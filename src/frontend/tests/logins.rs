//! Tests of logins while the users change.

use super::fake::Server;
use crate::acl::Users;
use crate::format::Format;
use crate::frontend::Output;
use crate::frontend::connection::LOGIN_TIMEOUT;
use crate::frontend::gate::FAILED_LOGIN_DELAY;
use crate::request::security::Rule;
use crate::request::{Availability, SecurityChange};

/// The users after these changes of `default`.
fn users(format: Format, changes: &[&str]) -> Users {
    changes.iter().fold(Users::default(), |users, words| {
        let rules = words.split(' ').filter_map(|word| Rule::parse(word.as_bytes()).unwrap());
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
fn a_newcomer_admits_its_operator_and_tells_other_clients_to_try_later() {
    let mut server = Server::start();
    let [operator, client, silent] = [(); 3].map(|()| server.connect_resp());
    set_users(&mut server, users(Format::V3, &[">old"]).provisional());
    assert_eq!(server.ask(&operator, "AUTH old\r\nPING"), "+OK\r\n+PONG\r\n");
    assert!(server.ask(&client, "GET k\r\nAUTH new").starts_with("-LOADING"));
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
fn a_loading_node_calls_no_password_wrong() {
    let mut server = Server::start();
    let client = server.connect_resp();
    set_users(&mut server, users(Format::V3, &[">old"]));
    for (state, error) in [(Availability::Loading, "-LOADING"), (Availability::Serving, "-WRONG")] {
        server.host.availability = state;
        assert_eq!(server.ask(&client, "AUTH old\r\nAUTH new"), "+OK\r\n");
        server.wait(FAILED_LOGIN_DELAY);
        assert!(server.read_all(&client).starts_with(error));
    }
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
