//! CLIENT KILL, UNBLOCK, PAUSE and UNPAUSE reach the clients of every node.

use std::thread;

use super::operators::ask;
use crate::shards::{Shards, check};
use crate::support::processes::{Cluster, Node, eventually};
use crate::support::resp_client::RespClient;

fn connect(node: &Node) -> RespClient {
    RespClient::to(&node.address)
}

/// Connects a client of the user `app`.
fn connect_app(node: &Node) -> RespClient {
    let mut client = connect(node);
    check(&mut client, "AUTH app secret => +OK");
    client
}

/// A field of a client's line in CLIENT LIST.
fn field_of(client: &mut RespClient, name: &str) -> String {
    let line = ask(client, "CLIENT INFO").replace('$', "");
    let value = line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    value.unwrap().to_owned()
}

/// Waits until a node has this many clients that are blocked or paused.
fn wait_blocked(node: &Node, count: usize) {
    eventually("the clients wait", || {
        let info = ask(&mut connect(node), "INFO clients");
        if info.contains(&format!("blocked_clients:{count}\\r")) { Ok(()) } else { Err(info) }
    });
}

/// Returns two shards of two voters each, and a read replica of the second shard as the fifth node.
fn two_shards_and_a_read_replica() -> Shards {
    let mut shards = Shards::start(2, 2, &[]);
    shards.add(1);
    shards.wait_balanced();

    let replica = shards.all.add();
    shards.all.nodes[replica].join = vec![shards.address(1).to_owned()];
    shards.all.nodes[replica].flags.extend(["--shard=b", "--read-replica"].map(str::to_owned));
    shards.all.nodes[replica].start();
    shards.all.wait_serving(replica);
    check(&mut shards.client(0), "ACL SETUSER app on >secret ~* &* +@all => +OK");
    shards
}

#[test]
fn each_command_reaches_followers_read_replicas_and_other_shards() {
    let shards = two_shards_and_a_read_replica();
    let nodes = &shards.all.nodes;

    for asked in [&nodes[0], &nodes[4]] {
        let operator = &mut connect(asked);
        let mut victims = Vec::from_iter(nodes.iter().map(connect_app));
        let mut subscriber = connect_app(&nodes[2]);
        check(&mut subscriber, "SUBSCRIBE news => *[$subscribe");
        assert_eq!(ask(operator, "CLIENT KILL USER app MAXAGE 1000"), ":0");
        assert_eq!(ask(operator, "CLIENT KILL USER app TYPE normal"), ":5");
        assert!(victims.iter_mut().all(RespClient::is_closed));
        assert_eq!(ask(operator, "CLIENT KILL TYPE pubsub"), ":1");

        for node in nodes {
            let mut victim = connect(node);
            let id = field_of(&mut victim, "id");
            assert_eq!(ask(operator, &format!("CLIENT UNBLOCK {id}")), ":0");
            victim.send(b"BLPOP queue 0\r\n");
            eventually("the client is blocked", || {
                let reply = ask(operator, &format!("CLIENT UNBLOCK {id} ERROR"));
                if reply == ":1" { Ok(()) } else { Err(reply) }
            });
            assert!(victim.receive().text().starts_with("-UNBLOCKED"));

            let address = field_of(&mut victim, "addr");
            assert_eq!(ask(operator, &format!("CLIENT KILL {address}")), "+OK");
            assert!(victim.is_closed());
        }
        assert_eq!(ask(operator, "CLIENT KILL 192.0.2.1:1"), "-ERR No such client");
    }

    check(&mut connect(&nodes[1]), "CLIENT PAUSE 86400000 WRITE => +OK");
    let mut writers = Vec::from_iter(nodes.iter().map(connect));
    for (writer, node) in writers.iter_mut().zip(nodes) {
        writer.send(b"INCR counter\r\n");
        wait_blocked(node, 1);
    }
    check(&mut connect(&nodes[3]), "GET counter => $-1\nCLIENT UNPAUSE => +OK");
    assert!(writers.iter_mut().all(|writer| writer.receive().integer().is_some()));
}

#[test]
fn no_write_takes_effect_after_a_pause_has_replied() {
    let cluster = Cluster::of(3, &[]);
    let mut operator = connect(&cluster.nodes[cluster.wait_leader()]);

    for _ in 0..5 {
        let before = ask(&mut operator, "INCR counter").replace(':', "$");
        let mut writers = Vec::from_iter(cluster.nodes.iter().map(connect));
        for writer in &mut writers {
            writer.send(&b"INCR counter\r\n".repeat(2000));
        }
        while ask(&mut operator, "GET counter") == before {
            thread::yield_now();
        }

        check(&mut operator, "CLIENT PAUSE 86400000 WRITE => +OK");
        let at_pause = ask(&mut operator, "GET counter");
        // A change of the users isn't paused, and follows the node's earlier writes into the log.
        for node in &cluster.nodes {
            check(&mut connect(node), "ACL SETUSER mark => +OK");
        }
        assert_eq!(ask(&mut operator, "GET counter"), at_pause);

        check(&mut operator, "CLIENT UNPAUSE => +OK");
        for writer in &mut writers {
            assert!((0..2000).all(|_| writer.receive().integer().is_some()));
        }
    }
}

#[test]
fn the_error_names_a_member_that_is_down_or_hangs_unless_the_client_was_found() {
    let mut cluster = Cluster::of(3, &[]);
    check(&mut connect(&cluster.nodes[0]), "ACL SETUSER app on >secret ~* +@all => +OK");
    let error = "-UNKNOWN no answer from node3; all other nodes have executed the command";

    for fail in [|node: &mut Node| node.pause(), Node::kill9] {
        fail(&mut cluster.nodes[2]);
        let operator = &mut connect(&cluster.nodes[0]);
        let [mut by_user, mut by_id] = [connect_app(&cluster.nodes[1]), connect(&cluster.nodes[1])];

        let id = field_of(&mut by_id, "id");
        assert_eq!(ask(operator, &format!("CLIENT UNBLOCK {id}")), ":0");
        assert_eq!(ask(operator, &format!("CLIENT KILL ID {id}")), ":1");
        check(operator, &format!("CLIENT KILL USER app => {error}"));

        // A client of the third node could have the same address.
        let mut by_address = connect(&cluster.nodes[0]);
        let address = field_of(&mut by_address, "addr");
        check(operator, &format!("CLIENT KILL {address} => {error}"));
        assert!(by_address.is_closed());
        assert!(by_user.is_closed() && by_id.is_closed());
    }

    check(&mut connect(&cluster.nodes[0]), &format!("CLIENT PAUSE 86400000 => {error}"));
    let mut writer = connect(&cluster.nodes[1]);
    writer.send(b"INCR counter\r\n");
    wait_blocked(&cluster.nodes[1], 1);
    cluster.wait_leader();
    check(&mut connect(&cluster.nodes[0]), &format!("CLIENT UNPAUSE => {error}"));
    assert_eq!(writer.receive().text(), ":1");
}

#[test]
fn a_node_that_restarts_forgets_a_pause() {
    let mut cluster = Cluster::of(3, &[]);
    check(&mut connect(&cluster.nodes[0]), "CLIENT PAUSE 86400000 WRITE => +OK");
    cluster.nodes[2].restart();
    cluster.nodes[2].user().set_patiently("k", "v");

    let mut writer = connect(&cluster.nodes[1]);
    writer.send(b"INCR counter\r\n");
    wait_blocked(&cluster.nodes[1], 1);
}

#[test]
fn the_error_names_a_node_of_another_shard_or_that_whole_shard() {
    let mut shards = two_shards_and_a_read_replica();
    let operator = &mut shards.client(0);

    shards.all.nodes[4].kill9();
    check(operator, "CLIENT KILL USER app => -UNKNOWN no answer from node5 of shard b;");
    shards.all.nodes[2..4].iter_mut().for_each(Node::kill9);
    check(operator, "CLIENT KILL USER app => -UNKNOWN no answer from shard b;");
}

#[test]
fn in_a_transaction_a_command_reaches_all_nodes_and_counts_only_its_own() {
    let cluster = Cluster::of(2, &[]);
    let operator = &mut connect(&cluster.nodes[0]);
    check(operator, "ACL SETUSER app on >secret +@all => +OK");
    let mut victims = Vec::from_iter(cluster.nodes.iter().map(connect_app));

    check(operator, "MULTI => +OK\nCLIENT KILL USER app => +QUEUED\nEXEC => *[:1]");
    assert!(victims.iter_mut().all(RespClient::is_closed));
}
