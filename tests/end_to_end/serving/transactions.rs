//! Transactions of Redis' clients: their limits, and the commands that need more than their batch.

use crate::support::processes::{Cluster, eventually};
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

/// Stores more keys than one scan covers.
fn fill(client: &mut RespClient) {
    let names = Vec::from_iter((0..12_000).map(|number| format!("item:{number}")));
    let pairs = names.iter().flat_map(|name| [name.as_str(), "v"]);
    assert_eq!(client.ask(&Vec::from_iter(["MSET"].into_iter().chain(pairs))).text(), "+OK");
}

#[test]
fn keys_in_a_transaction_lists_a_large_database_as_of_its_place() {
    let cluster = Cluster::of(3, &["--request-timeout-ms=60000"]);
    let mut client = follower_of(&cluster);
    fill(&mut client);

    let keys = ["KEYS", "lock:*"];
    let commands: &[&[&str]] = &[&keys, &["SET", "lock:a", "1"], &keys, &["DEL", "lock:a"], &keys];
    assert_eq!(transaction(&mut client, commands).text(), "*[*[] +OK *[$lock:a] :1 *[]]");
    assert_eq!(transaction(&mut client, &[&["KEYS", "*:11999"]]).text(), "*[*[$item:11999]]");
    let all = transaction(&mut client, &[&["INCR", "sweeps"], &["KEYS", "*"]]).text();
    assert_eq!(all.matches('$').count(), 12_001);

    client.ask(&["WATCH", "sweeps"]);
    client.ask(&["INCR", "sweeps"]);
    assert_eq!(transaction(&mut client, &[&["INCR", "sweeps"], &keys]).text(), "*-1");
    assert_eq!(client.ask(&["GET", "sweeps"]).text(), "$2");

    // As in Redis, the patterns of a user don't restrict KEYS.
    client.ask(&["ACL", "SETUSER", "app", "on", ">secret", "~lock:*", "+keys", "+multi", "+exec"]);
    assert_eq!(client.ask(&["AUTH", "app", "secret"]).text(), "+OK");
    assert_eq!(transaction(&mut client, &[&["KEYS", "sw*"]]).text(), "*[*[$sweeps]]");
}

#[test]
fn object_idletime_in_a_transaction_counts_only_the_commands_before_it() {
    let cluster = Cluster::of(3, &[]);
    let mut client = RespClient::to(&cluster.nodes[(cluster.hold_leader() + 1) % 3].address);
    client.ask(&["SET", "key", "v"]);
    let idle = ["OBJECT", "IDLETIME", "key"];
    eventually("the key is idle for a second", || {
        let reply = client.ask(&idle);
        if reply.integer() >= Some(1) { Ok(()) } else { Err(reply.text()) }
    });

    let new = ["OBJECT", "IDLETIME", "new"];
    let commands: &[&[&str]] = &[
        &["TYPE", "key"],
        &idle,
        &["GET", "key"],
        &idle,
        &["DEL", "key"],
        &idle,
        &new,
        &["SET", "new", "v"],
        &new,
    ];
    let reply = transaction(&mut client, commands).text();
    let (idle_s, rest) = reply.strip_prefix("*[+string :").unwrap().split_once(' ').unwrap();
    assert!(idle_s.parse::<u64>().unwrap() >= 1, "{reply}");
    assert_eq!(rest, "$v :0 :1 $-1 $-1 +OK :0]");

    // A key browser describes many keys at once, and the next request has to stay behind them.
    let questions = "OBJECT IDLETIME new\r\n".repeat(100);
    client.send(format!("MULTI\r\n{questions}SET new w\r\nEXEC\r\nGET new\r\n").as_bytes());
    let replies = Vec::from_iter((0..104).map(|_| client.receive().text()));
    assert_eq!(replies[102].matches(':').count(), 100, "{}", replies[102]);
    assert_eq!(replies[103], "$w");

    // The wrong policy concerns only its own command, and WATCH still protects the transaction.
    let reply = transaction(&mut client, &[&["OBJECT", "FREQ", "new"], &["GET", "new"]]).text();
    assert!(reply.starts_with("*[-ERR An LFU") && reply.ends_with("$w]"), "{reply}");
    client.ask(&["WATCH", "absent"]);
    client.ask(&["SET", "absent", "v"]);
    client.ask(&["DEL", "absent"]);
    assert_eq!(transaction(&mut client, &[&new, &["DEL", "new"]]).text(), "*-1");
}

#[test]
fn wait_in_a_transaction_counts_the_disks_and_never_blocks() {
    let cluster = Cluster::of(3, &[]);
    let mut client = RespClient::to(&cluster.nodes[(cluster.hold_leader() + 1) % 3].address);

    // No number of followers is enough for these commands, and they have no timeout.
    let commands: &[&[&str]] = &[
        &["WAIT", "9", "0"],
        &["WAITAOF", "1", "9", "0"],
        &["WAIT", "x", "0"],
        &["SET", "k", "v"],
    ];
    let expected = "*[:2 *[:1 :2] -ERR value is not an integer or out of range +OK]";
    eventually("all disks have the transaction in time", || {
        let reply = transaction(&mut client, commands).text();
        if reply == expected { Ok(()) } else { Err(reply) }
    });

    let reply = transaction(&mut client, &[&["WAIT", "0", "0"], &["ROLE"], &["GET", "k"]]).text();
    assert!(reply.starts_with("*[:") && reply.ends_with("$v]"), "{reply}");
}

#[test]
fn waitaof_in_a_transaction_needs_only_its_own_permission() {
    let cluster = Cluster::one(&[]);
    let mut client = RespClient::to(&cluster.nodes[0].address);
    let rules = ["ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all", "-wait"];
    assert_eq!(client.ask(&rules).text(), "+OK");
    assert_eq!(client.ask(&["AUTH", "app", "any"]).text(), "+OK");

    eventually("the disk has the transaction in time", || {
        let reply =
            transaction(&mut client, &[&["SET", "k", "v"], &["WAITAOF", "1", "0", "0"]]).text();
        if reply == "*[+OK *[:1 :0]]" { Ok(()) } else { Err(reply) }
    });
}

#[test]
fn wait_in_a_transaction_drops_no_later_write_of_a_client_that_has_closed() {
    let cluster = Cluster::one(&["--request-timeout-ms", "60000"]);
    let mut closing = RespClient::to(&cluster.nodes[0].address);
    assert_eq!(closing.ask(&["COMMAND", "COUNT"]).text().as_bytes()[0], b':');
    closing.send(b"MULTI\r\nINCR count\r\nWAIT 9 0\r\nEXEC\r\nINCR count\r\n");
    drop(closing);

    let mut client = RespClient::to(&cluster.nodes[0].address);
    eventually("both writes are applied", || {
        let reply = client.ask(&["GET", "count"]).text();
        if reply == "$2" { Ok(()) } else { Err(reply) }
    });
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
