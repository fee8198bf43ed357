//! Transactions of Redis' clients that meet a limit, with the default timeouts.

use crate::support::processes::Cluster;
use crate::support::resp_client::{Reply, RespClient};

fn transaction(client: &mut RespClient, commands: &[&[&str]]) -> Reply {
    client.ask(&["MULTI"]);
    for args in commands {
        assert_eq!(client.ask(args).text(), "+QUEUED");
    }
    client.ask(&["EXEC"])
}

fn follower_of(cluster: &Cluster) -> RespClient {
    RespClient::to(&cluster.nodes[(cluster.wait_leader() + 1) % 3].address)
}

/// LCS and KEYS meet their limits only at the client's node, when the entry is applied already.
#[test]
fn a_limit_on_a_reply_cancels_the_transaction_at_a_follower() {
    let cluster = Cluster::of(3, &["--request-timeout-ms=60000"]);
    let mut client = follower_of(&cluster);
    let long = "v".repeat(600);
    assert_eq!(client.ask(&["MSET", "long", &long, "short", "v"]).text(), "+OK");
    let fits = transaction(
        &mut client,
        &[&["LCS", "short", "long", "LEN"], &["KEYS", "l*"], &["DEL", "short"]],
    );
    assert_eq!(fits.text(), "*[:1 *[$long] :1]");

    let names = Vec::from_iter((0..12_000).map(|number| number.to_string()));
    let mut fill = vec!["MSET"];
    fill.extend(names.iter().flat_map(|name| [name.as_str(), "v"]));
    let script = ["EVAL", "return redis.call('DEL', 'long')", "0"];
    let refused: [&[&[&str]]; 4] = [
        &[&["PING"], &["LCS", "long", "long"], &["DEL", "long"]],
        &[&["LCS", "long", "long"], &script],
        &[&["SETBIT", "bits", "200000000", "1"], &script],
        &[&fill, &["KEYS", "*"], &["FLUSHDB"]],
    ];
    for commands in refused {
        let reply = transaction(&mut client, commands).text();
        assert!(reply.starts_with("-ERR") && reply.ends_with("not applied"), "{reply:.200}");
        assert_eq!(client.ask(&["DBSIZE"]).integer(), Some(1));
    }
    assert_eq!(client.ask(&fill).text(), "+OK");
    assert!(transaction(&mut client, &[&["KEYS", "*"], &["FLUSHDB"]]).text().starts_with("-ERR"));
    assert_eq!(transaction(&mut client, &[&["FLUSHDB"], &["KEYS", "*"]]).text(), "*[+OK *[]]");
}

/// A fast machine finds the limit, and a slow one runs out of time. Either way the client is told.
#[test]
fn merges_that_take_too_many_steps_delete_no_source() {
    let cluster = Cluster::one(&[]);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    for first in (0..20_000).step_by(1000) {
        let members = Vec::from_iter((first..first + 1000).map(|number| number.to_string()));
        let args = ["SADD", "all"].into_iter().chain(members.iter().map(String::as_str));
        client.ask(&Vec::from_iter(args));
    }
    client.ask(&["SADD", "part", "member"]);
    let mut commands: Vec<&[&str]> = vec![&["SUNIONSTORE", "all", "all", "part"]; 1000];
    commands.push(&["DEL", "part"]);
    let reply = transaction(&mut client, &commands).text();
    assert!(reply.starts_with('-') && reply.contains("not applied"), "{reply:.200}");
    assert_eq!(client.ask(&["EXISTS", "part"]).integer(), Some(1));
}
