//! What a node says to an operator who tries a command or a setting of Redis.

use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

use super::operators::ask;
use crate::support::processes::{Cluster, cachecli_command, eventually};
use crate::support::resp_client::{Reply, RespClient};

fn help_of(binary: &str) -> String {
    String::from_utf8(Command::new(binary).arg("--help").output().unwrap().stdout).unwrap()
}

#[test]
fn a_command_that_is_missing_on_purpose_says_what_to_use() {
    let cluster = Cluster::one(&[]);
    let operator = &mut RespClient::to(&cluster.nodes[0].address);
    for (words, start, advice) in [
        ("SYNC", "-ERR unknown command 'SYNC', with args beginning with:", "`cachecli export`"),
        ("replicaof no one", "-ERR unknown command 'replicaof'", "--join"),
        (
            "CLUSTER meet a 1",
            "-ERR unknown subcommand 'meet'. Try CLUSTER HELP.",
            "`cachecli join`",
        ),
        ("JSON.SET k $ 1", "-ERR unknown command 'JSON.SET'", "no modules"),
        ("CONFIG SET save 1", "-ERR CONFIG SET failed", "`cachecli backup`"),
        ("CONFIG SET TLS-port 1", "-ERR Unknown option", "--tls-cert"),
    ] {
        let reply = ask(operator, words);
        assert!(reply.starts_with(start) && reply.contains(advice), "{reply}");
    }
    assert_eq!(ask(operator, "1.5"), "-ERR unknown command '1.5', with args beginning with: ");
}

#[test]
fn http_and_cachecli_give_the_same_advice() {
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(b"POST /v1/commands/sync HTTP/1.0\r\nContent-Length: 0\r\n\r\n").unwrap();
    let response = std::io::read_to_string(socket).unwrap();
    assert!(response.contains(" 404 ") && response.contains("`cachecli export`"), "{response}");
    let mut tool = cachecli_command();
    let output = tool.args(["--addr", address, "REPLICAOF", "no", "one"]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(2) && error.contains("--join"), "{error}");
}

#[test]
fn cachecli_escapes_the_control_characters_of_an_error() {
    let cluster = Cluster::one(&[]);
    let script = "return redis.error_reply('ERR \\27[2Jcleared')";
    for words in [&["get", "\x1b[2Jcleared"][..], &["eval", script, "0"]] {
        let mut tool = cachecli_command();
        let output = tool.args(["--addr", &cluster.nodes[0].address]).args(words).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains("\\u{1b}[2Jcleared") && !error.contains('\x1b'), "{error:?}");
    }
}

#[test]
fn a_class_of_notifications_that_sends_nothing_is_a_warning() {
    let cluster = Cluster::one(&[]);
    let (node, operator) = (&cluster.nodes[0], &mut RespClient::to(&cluster.nodes[0].address));
    assert_eq!(ask(operator, "CONFIG SET notify-keyspace-events KEAmS"), "+OK");
    node.wait_warning("notify-keyspace-events has the letters mS");
    assert_eq!(ask(operator, "CONFIG SET notify-keyspace-events KEA"), "+OK");
    assert_eq!(node.user().status().unwrap().warnings, [""; 0]);
}

#[test]
fn info_counts_watched_keys_and_fields_that_expire() {
    let cluster = Cluster::one(&[]);
    let operator = &mut RespClient::to(&cluster.nodes[0].address);
    for command in ["SELECT 3", "WATCH a b", "HSET h f 1 g 2", "HEXPIRE h 1000 FIELDS 1 f"] {
        ask(operator, command);
    }
    let other = &mut RespClient::to(&cluster.nodes[0].address);
    for command in ["SELECT 3", "WATCH b c"] {
        ask(other, command);
    }
    let info = ask(operator, "INFO");
    for field in ["watching_clients:2", "total_watched_keys:3", "avg_ttl=0,subexpiry=1"] {
        assert!(info.contains(field), "{field}: {info}");
    }
    ask(operator, "HPEXPIRE h 1 FIELDS 1 f");
    eventually("the removal of the field", || {
        let info = ask(operator, "INFO");
        let is_counted = info.contains("expired_subkeys:1") && info.contains("subexpiry=0");
        if is_counted { Ok(()) } else { Err(info) }
    });
}

#[test]
fn every_fixed_setting_has_advice() {
    let cluster = Cluster::one(&[]);
    let operator = &mut RespClient::to(&cluster.nodes[0].address);
    let Reply::Many(_, all) = operator.ask(&["CONFIG", "GET", "*"]) else { panic!("no list") };
    let names = all.iter().step_by(2).map(|name| name.text()[1..].to_owned());
    let replies = Vec::from_iter(names.map(|name| ask(operator, &format!("CONFIG SET {name} ?"))));
    let fixed = Vec::from_iter(replies.iter().filter(|reply| reply.contains("immutable")));
    assert!(fixed.len() > 30, "{fixed:#?}");
    assert!(fixed.iter().all(|reply| !reply.ends_with("it is fixed")), "{fixed:#?}");
}

#[test]
fn advice_names_only_flags_and_subcommands_that_exist() {
    let advice = [
        include_str!("../../../src/commands/unknown.rs"),
        include_str!("../../../src/commands/node/redis_settings.rs"),
    ];
    let advice = advice.concat().replace('\\', "");
    let words = Vec::from_iter(
        advice
            .split_whitespace()
            .map(|word| word.trim_matches(|it: char| !it.is_ascii_alphanumeric() && it != '-')),
    );
    let node = help_of(env!("CARGO_BIN_EXE_cached"));
    let client = help_of(env!("CARGO_BIN_EXE_cachecli"));
    let mut checked = 0;
    for pair in words.windows(2) {
        if pair[0].starts_with("--") {
            assert!(node.contains(&format!(" {} <", pair[0])), "cached has no {}", pair[0]);
        } else if pair[0] == "cachecli" {
            assert!(client.contains(&format!("\n  {} ", pair[1])), "cachecli has no {}", pair[1]);
        } else {
            continue;
        }
        checked += 1;
    }
    assert!(checked > 25, "only {checked} names were found");
}

#[test]
fn config_set_changes_what_the_node_logs() {
    let cluster = Cluster::one(&[]);
    let (node, operator) = (&cluster.nodes[0], &mut RespClient::to(&cluster.nodes[0].address));
    for (level, text) in [("nothing", "first"), ("notice", "second"), ("verbose", "third")] {
        assert_eq!(ask(operator, &format!("CONFIG SET loglevel {level}")), "+OK");
        assert_eq!(ask(operator, "CONFIG GET loglevel"), format!("*[$loglevel ${level}]"));
        for severity in ["WARNING", "VERBOSE"] {
            let script = format!("redis.log(redis.LOG_{severity},'{text}-{severity}')");
            assert_eq!(ask(operator, &format!("EVAL {script} 0")), "$-1");
        }
    }
    node.wait_log("third-VERBOSE");
    let log = node.log();
    assert!(log.contains("second-WARNING"), "{log}");
    assert!(!log.contains("first-") && !log.contains("second-VERBOSE"), "{log}");
    assert!(ask(operator, "CONFIG SET loglevel loud").contains("debug, verbose, notice, warning"));
}
