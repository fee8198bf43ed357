//! MONITOR.

use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{Reply, RespClient};

#[test]
fn a_monitor_sees_the_commands_of_all_threads_and_no_password() {
    for threads in ["--io-threads=1", "--io-threads=3"] {
        let cluster = Cluster::one(&[threads]);
        let connect = || RespClient::to(&cluster.nodes[0].address);
        let mut monitor = connect();
        assert_eq!(monitor.ask(&["MONITOR"]).text(), "+OK");
        let mut expect = |end: &str| {
            let Reply::Line(b'+', line) = monitor.receive() else { panic!("no line") };
            let line = String::from_utf8(line).unwrap();
            assert!(line.contains(" [0 127.") && line.ends_with(end), "{line}");
        };
        for hidden in ["ACL SETUSER a on >secret +ping", "CONFIG SET requirepass secret", "secret"]
        {
            connect().ask(&hidden.split(' ').collect::<Vec<_>>());
        }
        for (line, end) in [
            ("AUTH a secret", r#"] "AUTH" "(redacted)" "(redacted)""#),
            ("HELLO 2 AUTH a secret", r#"] "HELLO" "2" "AUTH" "(redacted)" "(redacted)""#),
            ("SET k '\"\r\n\x07ä", r#"] "SET" "k" "'\"\r\n\a\xc3\xa4""#),
            (&format!("SET k {} GET", "v".repeat(20_000)), r#"vvv" "(truncated)""#),
        ] {
            connect().ask(&line.split(' ').collect::<Vec<_>>());
            expect(end);
        }
        cluster.user().set("a", "b").unwrap();
        expect(r#"] "set" "a" "b""#);
        assert_eq!(monitor.ask(&["RESET"]).text(), "+RESET");
        connect().ask(&["PING"]);
        assert_eq!(monitor.ask(&["PING"]).text(), "+PONG");
    }
}

#[test]
fn monitors_and_their_unsent_bytes_are_limited() {
    let cluster = Cluster::one(&[]);
    let start = || {
        let mut monitor = RespClient::to(&cluster.nodes[0].address);
        let reply = monitor.ask(&["MONITOR"]).text();
        if reply == "+OK" { Ok(monitor) } else { Err(reply) }
    };
    assert_eq!((0..9).flat_map(|_| start()).collect::<Vec<_>>().len(), 8);
    let _not_reading = eventually("closed monitors make room", start);
    let (mut client, key) = (RespClient::to(&cluster.nodes[0].address), "\0".repeat(16_000));
    eventually("the monitor is closed", || {
        (0..200).for_each(|_| drop(client.ask(&["GET", &key])));
        let info = client.ask(&["INFO", "stats"]).text();
        info.contains("evicted_clients:1").then_some(()).ok_or(info)
    });
}
