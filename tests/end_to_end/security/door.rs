//! Logins: their forms, delays and limits, and what is logged about them.

use std::time::{Duration, Instant};

use raftcache::request::security::PasswordHash;

use super::connections::{Raw, Resp, basic, codes, head, http, login};
use super::{admin, assert_has, cluster_with_auth, node_with_auth, wait_for};
use crate::support::processes::Cluster;
use crate::support::resp_client::command;

fn pipeline(lines: &str) -> Vec<u8> {
    let encode = |line: &str| command(&line.split(' ').map(Vec::from).collect::<Vec<_>>());
    lines.split("; ").flat_map(encode).collect()
}

#[test]
fn each_http_request_has_its_own_credentials() {
    let cluster = node_with_auth(&[]);
    let node = &cluster.nodes[0];
    admin(node).expect("ACL SETUSER app on >p:w => +OK; ACL SETUSER default >a:b => +OK");
    let bearer = |token| format!("authorization: bearer {token}\r\n");
    let mut client = Raw::to(node);
    for (headers, code) in [
        (basic("default:sesame"), "200"),
        (String::new(), "401"),
        (bearer("sesame"), "200"),
        (bearer("wrong"), "401"),
        (bearer("a:b"), "200"),
        (basic("sesame"), "401"),
        (basic("app:p:w"), "403"),
        (bearer("app:p:w"), "403"),
        (basic("none:sesame"), "401"),
    ] {
        assert_eq!(codes(&client.http("GET /health", "")), "200");
        let response = client.http("GET /status", &headers);
        assert_eq!(codes(&response), code, "{headers}");
        assert_eq!(response.contains("WWW-Authenticate: Basic"), code == "401");
    }
}

#[test]
fn the_page_is_public_and_its_data_is_not() {
    let cluster = node_with_auth(&[]);
    let get = |path, headers| http(&cluster.nodes[0], &format!("GET {path}"), headers);
    assert_has(&get("/ui", ""), "Content-Security-Policy: default-src 'none'; script-src 'sha256-");
    assert_eq!(codes(&get("/ui", "Host: page.example\r\nAccept-Language: en\r\n")), "403");
    for path in ["/slowlog", "/status", "/ui/../status"] {
        assert_has(&get(path, ""), "WWW-Authenticate: Basic");
        assert_has(&get(path, "X-Requested-With: fetch\r\n"), "WWW-Authenticate: Bearer");
    }
}

#[test]
fn the_map_needs_the_permission_for_info() {
    let cluster = Cluster::one(&[]);
    for (right, code) in [("+get", "403"), ("+info", "200")] {
        let words = ["ACL", "SETUSER", "ann", "on", ">secret", right];
        cluster.user().ask(async |it| it.run_call(0, &words).await).unwrap();
        let reply = http(&cluster.nodes[0], "GET /shards", "Authorization: Bearer ann:secret\r\n");
        assert_eq!(codes(&reply), code);
    }
}

#[test]
fn a_browser_needs_a_known_host() {
    let cluster = node_with_auth(&["--http-host=cache.example"]);
    let known = ["localhost:1", "LOCALHOST.", "127.0.0.1:1", "[::1]:1", "Cache.example:443"];
    let unknown = ["page.example", "localhost.example", "127.0.0.1.example", "x.cache.example"];
    for host in known.into_iter().chain(unknown) {
        for header in ["Accept: */*", "Accept-Language: en", "Accept-Language:", "Origin: null"] {
            let headers = format!("Host: {host}\r\n{header}\r\n");
            let code = if known.contains(&host) || header == "Accept: */*" { "200" } else { "403" };
            assert_eq!(codes(&http(&cluster.nodes[0], "GET /health", &headers)), code, "{headers}");
        }
    }
}

#[test]
fn failed_logins_are_delayed_and_lock_no_user_out() {
    let cluster = node_with_auth(&[]);
    let node = &cluster.nodes[0];
    let mut guessers = [node; 100].map(Resp::to);
    guessers.iter_mut().for_each(|client| client.0.send(&pipeline("AUTH a; AUTH sesame")));
    admin(node).expect("PING => +PONG");
    for Resp(client) in &mut guessers {
        assert_has(&client.receive().text(), "-WRONGPASS");
        assert_eq!(client.receive().text(), "+OK");
    }
    let start = Instant::now();
    let replies = Raw::to(node).finish(pipeline("AUTH a; AUTH a; AUTH none b"));
    assert_eq!(replies.matches("-WRONGPASS").count(), 3);
    assert!(start.elapsed() >= Duration::from_millis(250), "each attempt has its own delay");
    assert_has(&admin(node).ask("ACL LOG"), "$count :102 $reason $auth");
}

#[test]
fn a_large_request_needs_a_login_before_it() {
    let cluster = node_with_auth(&[]);
    let (node, value) = (&cluster.nodes[0], "v".repeat(1 << 20));
    let send = |first| Raw::to(node).finish(pipeline(&format!("{first}; SET k {value}")));
    assert_has(&send("PING"), "unauthenticated request");
    assert_eq!(send("AUTH sesame"), "+OK\r\n+OK\r\n");
    let length = format!("Content-Length: {}\r\n", value.len());
    assert_eq!(codes(&Raw::to(node).http("PUT /v1/keys/k", &length)), "401");
    let (mut client, expects) = (Raw::to(node), length + "Expect: 100-continue\r\n");
    assert_eq!(codes(&http(node, "PUT /v1/keys/k", &(basic(":x") + &expects))), "401");
    assert_eq!(codes(&client.http("PUT /v1/keys/k", &(basic(":sesame") + &expects))), "100");
    assert_has(&client.finish(&value), "HTTP/1.1 20");
}

#[test]
fn pipelines_of_half_closed_clients_get_all_replies_in_order() {
    let cluster = cluster_with_auth(&[]);
    let lines = "GET k; AUTH x; AUTH sesame; CLIENT REPLY SKIP; AUTH y; SET k v; \
                 ACL SETUSER app on >pw ~* +@all; MULTI; AUTH app pw; GET k; EXEC; \
                 ACL SETUSER app -ping; PING; RESET; GET k";
    let expected = "-NOAUTH -WRONGPASS +OK +OK +OK +OK +QUEUED +QUEUED *2 +OK $1 v +OK -NOPERM \
                    +RESET -NOAUTH";
    for node in &cluster.nodes {
        let replies = Raw::to(node).finish(pipeline(lines));
        let words: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(words.join(" "), expected);
        // The first reply is written while the last request waits to be authorised.
        let requests = head("GET /key/k?consistency=stale", &basic(":sesame"))
            + &head("GET /status", &(basic(":sesame") + "Connection: close\r\n"));
        assert_eq!(codes(&Raw::to(node).finish(requests)), "200 200");
    }
}

#[test]
fn logs_show_no_password_and_odd_names_stay_text() {
    let cluster = node_with_auth(&["--log-level=trace"]);
    let (node, mut admin) = (&cluster.nodes[0], admin(&cluster.nodes[0]));
    admin.expect(
        "CONFIG SET slowlog-log-slower-than 0 => +OK; AUTH sesame2 => -WRONGPASS;
         HELLO 2 AUTH default sesame => *; MULTI => +OK; AUTH sesame => +QUEUED; EXEC => *;
         CONFIG SET requirepass sesame => -ERR; ACL SETUSER x <sesame => -ERR;
         AUTH a\r\n\x1b sesame => -WRONGPASS; ACL SETUSER a\nb => -ERR; ACL SETUSER a ~\n => -ERR;
         ACL DELUSER a\n\x1b => :0",
    );
    Raw::to(node).finish("AUTH sesame2\nAUTH sesame\nGET k\n");
    Raw::to(node).binary(login("", "sesame"));
    http(node, "GET /key/k", "Authorization: Bearer sesame\r\n");
    admin.expect("ACL SETUSER \"<b> on >sesame ~\x1b[2J +get => +OK");
    wait_for(r#"user "default" set the user "\"<b>": on >(hidden) ~\x1b[2J +get"#, || node.log());
    let replies = Raw::to(node).finish(pipeline("AUTH \"<b> sesame; GET a\r\nb"));
    assert_eq!(replies.lines().count(), 2, "{replies}");

    let shown = ["SLOWLOG GET 100", "ACL LOG", "CLIENT LIST", "CONFIG GET *", "INFO"];
    let shown = shown.map(|line| admin.ask(line));
    assert_has(&shown[0], "SETUSER");
    let pages = ["GET /status", "GET /metrics"].map(|route| http(node, route, &basic(":sesame")));
    for text in shown.into_iter().chain(pages).chain([node.log()]) {
        for part in ["sesame", &PasswordHash::of(b"sesame").to_hex(), "\x1b"] {
            assert!(!text.contains(part), "{part:?} is in {text}");
        }
    }
}
