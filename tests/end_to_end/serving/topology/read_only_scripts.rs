//! Scripts and functions with `no-writes` count as reads after READONLY, and during a pause of writes.

use super::{Nodes, plain, say};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{RespClient, command};

const PLAIN_SCRIPT: &str = "return redis.call('get', KEYS[1])";
const SCRIPT: &str = "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])";

const READING_LIBRARY: &str = "#!lua name=shop\nredis.register_function{function_name='Look', \
    flags={'no-writes'}, callback=function(keys) return redis.call('get', keys[1]) end}";
const WRITING_LIBRARY: &str = "#!lua name=shop\nredis.register_function{function_name='Look', \
    callback=function(keys) return redis.call('set', keys[1], 'red') end}";

/// Stores a key, a script and a function on all nodes. Returns the script's digest.
fn prepare(cluster: &Cluster) -> String {
    let client = &mut RespClient::to(&cluster.nodes[0].address);
    say(client, "SET colour green");
    assert_eq!(client.ask(&["FUNCTION", "LOAD", READING_LIBRARY]).text(), "$shop");
    let digest = plain(&client.ask(&["SCRIPT", "LOAD", SCRIPT]));
    cluster.wait_caught_up();
    digest
}

/// Returns the replies to all forms of a call with `no-writes`, the last of them in a transaction.
fn call_all(client: &mut RespClient, digest: &str) -> [String; 5] {
    let calls = [["EVAL", SCRIPT], ["EVALSHA", digest], ["FCALL", "Look"], ["FCALL", "look"]];
    let [first, second, third, fourth] =
        calls.map(|[name, script]| client.ask(&[name, script, "1", "colour"]).text());
    for line in ["MULTI", "GET colour", "FCALL Look 1 colour"] {
        say(client, line);
    }
    [first, second, third, fourth, say(client, "EXEC").text()]
}

const ANSWERED: [&str; 5] = ["$green", "$green", "$green", "$green", "*[$green $green]"];

#[test]
fn a_follower_serves_them_at_its_cluster_port_after_readonly() {
    let nodes = Nodes::start();
    let follower = (nodes.0.hold_leader() + 1) % 3;
    let digest = prepare(&nodes.0);
    let client = &mut RespClient::to(&nodes.cluster_port(follower));
    eventually("the follower redirects them without READONLY", || {
        let replies = call_all(client, &digest);
        let are_moved = replies.iter().all(|reply| reply.starts_with("-MOVED"));
        if are_moved { Ok(()) } else { Err(format!("{replies:?}")) }
    });

    let client = &mut RespClient::to(&nodes.cluster_port(follower));
    say(client, "READONLY");
    assert_eq!(call_all(client, &digest), ANSWERED);
    eventually("the follower redirects a script without the flag", || {
        let reply = client.ask(&["EVAL", PLAIN_SCRIPT, "1", "colour"]).text();
        if reply.starts_with("-MOVED") { Ok(()) } else { Err(reply) }
    });
}

/// The pause lasts for a day, so a call that waited for it would get no reply.
#[test]
fn they_pass_a_pause_of_writes_with_the_permissions_for_their_own_commands() {
    let cluster = Cluster::of(3, &["--io-threads=2"]);
    let address = &cluster.nodes[(cluster.hold_leader() + 1) % 3].address;
    let operator = &mut RespClient::to(address);
    let rules = "on >secret +eval +evalsha +fcall +get +multi +exec";
    assert_eq!(say(operator, &format!("ACL SETUSER app {rules} ~*")).text(), "+OK");
    assert_eq!(say(operator, &format!("ACL SETUSER reader {rules} %R~*")).text(), "+OK");
    let digest = prepare(&cluster);

    // These calls need the permission to write their keys, whatever the node makes of them.
    let reader = &mut RespClient::to(address);
    say(reader, "AUTH reader secret");
    say(reader, "READONLY");
    assert!(say(reader, "FCALL Look 1 colour").text().starts_with("-NOPERM"));

    assert_eq!(say(operator, "CLIENT PAUSE 86400000 WRITE").text(), "+OK");
    assert_eq!(operator.ask(&["EVAL_RO", PLAIN_SCRIPT, "1", "colour"]).text(), "$green");
    let app = &mut RespClient::to(address);
    assert_eq!(say(app, "AUTH app secret").text(), "+OK");
    assert_eq!(call_all(app, &digest), ANSWERED);

    app.send(&encode(&["EVAL", PLAIN_SCRIPT, "1", "colour"]));
    eventually("a script without the flag waits", || {
        let info = say(operator, "INFO clients").text();
        if info.contains("blocked_clients:1") { Ok(()) } else { Err(info) }
    });
    say(operator, "CLIENT UNPAUSE");
    assert_eq!(app.receive().text(), "$green");
}

fn encode(args: &[&str]) -> Vec<u8> {
    command(&Vec::from_iter(args.iter().map(|&arg| Vec::from(arg))))
}

/// A node decodes a short pipeline at once, so it takes the call for a read by the old flags.
#[test]
fn a_function_that_is_replaced_meanwhile_may_not_write() {
    let cluster = Cluster::of(2, &[]);
    let follower = &cluster.nodes[(cluster.hold_leader() + 1) % 2];
    prepare(&cluster);
    let client = &mut RespClient::to(&follower.address);
    say(client, "READONLY");

    let replace = encode(&["FUNCTION", "LOAD", "REPLACE", WRITING_LIBRARY]);
    client.send(&[replace, encode(&["FCALL", "Look", "1", "colour"])].concat());
    assert_eq!(client.receive().text(), "$shop");
    let refusal = client.receive().text();
    assert!(refusal.starts_with("-ERR Can not execute a script with write flag"), "{refusal}");
    assert_eq!(say(client, "GET colour").text(), "$green");

    cluster.wait_caught_up();
    assert_eq!(say(client, "FCALL Look 1 colour").text(), "+OK");
}
