//! Commands on very many keys, and very large replies.

use crate::support::processes::Cluster;
use crate::support::resp_client::{Reply, RespClient};

const KEYS: usize = 50_000;

fn start() -> (Cluster, RespClient) {
    let cluster = Cluster::one(&["--request-timeout-ms=60000"]);
    let client = RespClient::to(&cluster.nodes[0].address);
    (cluster, client)
}

fn ask(client: &mut RespClient, command: &str, args: &[String]) -> Reply {
    let args: Vec<_> = [command].into_iter().chain(args.iter().map(String::as_str)).collect();
    client.ask(&args)
}

/// Sends a transaction that calls a command with each of these arguments, and returns its reply.
fn transaction(client: &mut RespClient, command: &str, args: &[String]) -> Reply {
    client.ask(&["MULTI"]);
    let lines: String = args.iter().map(|arg| format!("{command} {arg}\r\n")).collect();
    client.send(lines.as_bytes());
    args.iter().for_each(|_| assert_eq!(client.receive().text(), "+QUEUED"));
    client.ask(&["EXEC"])
}

fn bulks<'a>(values: impl Iterator<Item = &'a String>) -> Reply {
    Reply::Many(b'*', values.map(|value| Reply::Bulk(b'$', value.clone().into())).collect())
}

#[test]
fn fifty_thousand_keys_are_written_read_and_deleted_at_once() {
    let (mut cluster, mut client) = start();
    let keys: Vec<_> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    let pairs: Vec<_> = keys.iter().flat_map(|key| [key.clone(), key.clone()]).collect();
    assert_eq!(ask(&mut client, "MSET", &pairs).text(), "+OK");
    assert!(ask(&mut client, "MSET", &pairs[1..]).text().contains("wrong number"));
    assert!(ask(&mut client, "MGET", &keys) == bulks(keys.iter()));
    assert_eq!(ask(&mut client, "DEL", &keys[..30_000]).integer(), Some(30_000));
    cluster.nodes[0].restart();
    cluster.wait_serving(0);
    client = RespClient::to(&cluster.nodes[0].address);
    assert_eq!(ask(&mut client, "EXISTS", &keys).integer(), Some(20_000));
    assert_eq!(ask(&mut client, "UNLINK", &keys).integer(), Some(20_000));
    let ones = Reply::Many(b'*', vec![Reply::Line(b':', b"1".into()); KEYS]);
    assert!(transaction(&mut client, "INCR", &keys) == ones);
    client.ask(&["MULTI"]);
    ask(&mut client, "DEL", &keys);
    assert_eq!(client.ask(&["EXEC"]).text(), "*[:50000]");
}

#[test]
fn a_transaction_takes_a_million_keys_in_commands_of_any_length() {
    let (_cluster, mut client) = start();
    let keys: Vec<_> = (0..1_000_000).map(|number| number.to_string()).collect();
    let pairs: Vec<_> = keys[..20_000].iter().flat_map(|key| [key.clone(), key.clone()]).collect();
    client.ask(&["WATCH", "unchanged"]);
    client.ask(&["MULTI"]);
    ask(&mut client, "MSET", &pairs);
    ask(&mut client, "DEL", &keys[10..500_000]);
    keys[500_000..980_000].chunks(4000).for_each(|keys| drop(ask(&mut client, "EXISTS", keys)));
    client.ask(&["MGET", "9", "10"]);
    let expected = format!("*[+OK :19990 {}*[$9 $-1]]", ":0 ".repeat(120));
    assert_eq!(client.ask(&["EXEC"]).text(), expected);
}

#[test]
fn each_of_many_keys_needs_its_permission() {
    let (_cluster, mut client) = start();
    let user = ["ACL", "SETUSER", "app", "on", ">p", "+@all", "~app:*", "%R~shared"];
    assert_eq!(client.ask(&user).text(), "+OK");
    assert_eq!(client.ask(&["AUTH", "app", "p"]).text(), "+OK");
    let mut keys: Vec<_> = (0..KEYS).map(|number| format!("app:{number}")).collect();
    assert_eq!(ask(&mut client, "DEL", &keys).integer(), Some(0));
    keys.push("shared".to_owned());
    assert!(matches!(ask(&mut client, "MGET", &keys), Reply::Many(..)));
    assert!(ask(&mut client, "DEL", &keys).text().starts_with("-NOPERM"));
}

#[test]
fn large_values_are_taken_out_together_or_not_at_all() {
    let (_cluster, mut client) = start();
    let value = "v".repeat(10_000_000);
    let keys: Vec<_> = (0..14).map(|number| format!("key:{number}")).collect();
    keys.iter().for_each(|key| assert_eq!(client.ask(&["SET", key, &value]).text(), "+OK"));
    for reply in [ask(&mut client, "MGET", &keys), transaction(&mut client, "GETDEL", &keys)] {
        assert!(reply.text().starts_with("-ERR the reply would exceed the limit"));
    }
    let expected = bulks([&value; 7].into_iter());
    assert!(ask(&mut client, "MGET", &keys[..7]) == expected);
    assert!(transaction(&mut client, "GETDEL", &keys[..7]) == expected);
    assert_eq!(ask(&mut client, "EXISTS", &keys).integer(), Some(7));
}

/// The list has 5 MB, so its frames are sent and received in pieces.
#[test]
fn a_long_list_of_keys_reaches_all_nodes_from_each_of_them() {
    let cluster = Cluster::of(3, &["--request-timeout-ms=60000"]);
    let keys: Vec<_> = (0..KEYS).map(|number| format!("key:{number:096}")).collect();
    for node in 0..3 {
        let mut clients =
            [node, (node + 1) % 3].map(|it| RespClient::to(&cluster.nodes[it].address));
        assert_eq!(clients[0].ask(&["MSET", &keys[0], "v", &keys[KEYS - 1], "v"]).text(), "+OK");
        assert_eq!(ask(&mut clients[0], "DEL", &keys).integer(), Some(2));
        assert_eq!(clients[1].ask(&["DBSIZE"]).integer(), Some(0));
    }
}
