//! Pub/sub between the clients of different nodes.

use crate::disks::disasters::shell;
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::{RespClient, command};

/// Runs lines of the form `client command => reply`. A line without a command only receives, and a
/// reply that begins with `…` is only a part.
#[track_caller]
fn check(clients: &mut [RespClient], script: &str) {
    for line in script.lines() {
        let (words, expected) = line.trim().split_once(" => ").unwrap();
        let words = Vec::from_iter(words.split(' '));
        let client = &mut clients[words[0].parse::<usize>().unwrap()];
        let reply =
            if words.len() == 1 { client.receive() } else { client.ask(&words[1..]) }.text();
        let fits = expected.strip_prefix('…').map_or(reply == expected, |it| reply.contains(it));
        assert!(fits, "{line:.200}, not {reply}");
    }
}

fn connect<const N: usize>(cluster: &Cluster, nodes: [usize; N]) -> [RespClient; N] {
    nodes.map(|node| RespClient::to(&cluster.nodes[node].address))
}

fn wait_for_no_channels(client: &mut RespClient) {
    eventually("no channels", || match client.ask(&["PUBSUB", "CHANNELS"]).text() {
        none if none == "*[]" => Ok(()),
        channels => Err(channels),
    });
}

#[test]
fn a_large_message_for_many_patterns_takes_its_memory_once() {
    let cluster = Cluster::one(&["--io-threads=2"]);
    let [mut publisher, mut greedy, mut modest] = connect(&cluster, [0; 3]);
    (1..=100).for_each(|stars| drop(greedy.ask(&["PSUBSCRIBE", &"*".repeat(stars)])));
    modest.ask(&["HELLO", "3"]);
    modest.ask(&["PSUBSCRIBE", "n*"]);
    let payload = "x".repeat(4 << 20);
    assert_eq!(publisher.ask(&["PUBLISH", "news", &payload]).integer(), Some(101));
    assert!(modest.receive().text() == format!(">[$pmessage $n* $news ${payload}]"));
    eventually("the subscriber with 400 MiB of messages is closed", || {
        let info = publisher.ask(&["INFO", "stats"]).text();
        info.contains("evicted_clients:1").then_some(()).ok_or(info)
    });
    assert!(cluster.nodes[0].peak_resident_bytes() < 200 << 20);
}

#[test]
fn the_commands_have_the_replies_of_redis_and_count_all_nodes() {
    let cluster = Cluster::of(3, &[]);
    let mut clients = connect(&cluster, [0, 1, 2, 0]);
    check(
        &mut clients,
        "0 UNSUBSCRIBE => *[$unsubscribe $-1 :0]
         0 SUBSCRIBE a a => *[$subscribe $a :1]
         0 => *[$subscribe $a :1]
         0 PSUBSCRIBE [ab] => *[$psubscribe $[ab] :2]
         0 SSUBSCRIBE a => *[$ssubscribe $a :1]
         0 GET k => …are allowed in this context
         0 PING => *[$pong $]
         3 CLIENT LIST TYPE pubsub => …flags=P db=0 sub=1 psub=1 ssub=1
         3 INFO => …pubsub_clients:1
         1 HELLO 3 => …proto :3
         1 MULTI => +OK
         1 SUBSCRIBE a => +QUEUED
         1 EXEC => *[>[$subscribe $a :1]]
         2 PUBSUB NUMSUB a b => *[$a :2 $b :0]
         2 PUBSUB NUMPAT => :1
         2 PUBSUB SHARDCHANNELS ? => *[$a]
         2 FLUSHALL => +OK
         1 PUBLISH a one => :3
         1 => >[$message $a $one]
         2 SPUBLISH a two => :1
         0 RESET => *[$message $a $one]
         0 => *[$pmessage $[ab] $a $one]
         0 => *[$smessage $a $two]
         0 => +RESET
         0 DBSIZE => :0
         1 EVAL return(redis.call('PUBLISH','a','three')) 0 => :1
         1 => >[$message $a $three]
         1 EVAL return(redis.call('SUBSCRIBE','b')) 0 => …not allowed from script
         1 UNSUBSCRIBE => >[$unsubscribe $a :0]
         0 SUBSCRIBE b => *[$subscribe $b :1]
         3 CLIENT KILL TYPE pubsub => :1",
    );
    wait_for_no_channels(&mut clients[2]);
    check(&mut clients, &format!("2 PSUBSCRIBE {} => …at most 1 KiB", "?".repeat(1025)));
}

#[test]
fn a_subscriber_gets_each_message_once_although_the_leader_is_killed() {
    let mut cluster = Cluster::of(3, &["--io-threads", "2", "--request-timeout-ms", "30000"]);
    let leader = cluster.wait_leader();
    let [mut subscriber, mut publisher] = connect(&cluster, [1, 2].map(|it| (leader + it) % 3));
    subscriber.ask(&["SUBSCRIBE", "news"]);
    publisher.ask(&["PING"]);
    for number in 0..500 {
        publisher.send(format!("PUBLISH news {number}\r\n").as_bytes());
        if number == 250 {
            cluster.nodes[leader].kill9();
        }
    }
    for number in 0..500 {
        assert_eq!(publisher.receive().text(), ":1");
        assert_eq!(subscriber.receive().text(), format!("*[$message $news ${number}]"));
    }
    assert_eq!(subscriber.ask(&["UNSUBSCRIBE"]).text(), "*[$unsubscribe $news :0]");
}

#[test]
fn a_blocked_client_gets_its_messages() {
    let cluster = Cluster::one(&[]);
    let mut clients = connect(&cluster, [0; 2]);
    check(&mut clients, "0 HELLO 3 => …proto :3\n0 SUBSCRIBE a => >[$subscribe $a :1]");
    clients[0].send(b"BLPOP jobs 0\r\n");
    check(
        &mut clients,
        "1 PUBLISH a one => :1
         0 => >[$message $a $one]
         1 RPUSH jobs x => :1
         0 => *[$jobs $x]",
    );
}

#[test]
fn channels_need_permissions_and_a_subscriber_that_loses_one_is_closed() {
    let cluster = Cluster::one(&[]);
    let mut clients = connect(&cluster, [0; 4]);
    check(
        &mut clients,
        "0 ACL SETUSER ada on nopass ~* +@all &a* &b => +OK
         1 AUTH ada x => +OK
         2 AUTH ada x => +OK
         3 AUTH ada x => +OK
         1 GET k => $-1
         1 PUBLISH c x => …NOPERM
         0 ACL LOG => …$reason $channel
         1 EVAL return(redis.call('PUBLISH','c','x')) 0 => …no permissions
         1 SUBSCRIBE b c => …NOPERM
         1 PSUBSCRIBE a? => …NOPERM
         1 PSUBSCRIBE a* => *[$psubscribe $a* :1]
         2 SUBSCRIBE b => *[$subscribe $b :1]
         3 MULTI => +OK
         3 PUBLISH a x => +QUEUED
         0 ACL SETUSER ada resetchannels &b => +OK
         3 EXEC => …NOPERM
         3 PUBLISH b x => :1
         2 => *[$message $b $x]
         3 MULTI => +OK
         3 SUBSCRIBE b => +QUEUED
         0 ACL SETUSER ada resetchannels => +OK
         3 EXEC => …NOPERM
         0 PUBLISH a x => …:
         0 PUBLISH b x => …:",
    );
    assert!(clients[1].is_closed() && clients[2].is_closed());
}

#[test]
fn the_subscriptions_in_a_backup_end_after_a_restore() {
    let mut cluster = Cluster::one(&[]);
    let [mut subscriber] = connect(&cluster, [0]);
    subscriber.ask(&["SUBSCRIBE", "news"]);
    shell(&cluster, "cachecli backup f", 0);
    cluster.nodes[0].kill9();
    shell(&cluster, "rm -r node1 && cached restore f --data-dir node1", 0);
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    wait_for_no_channels(&mut connect(&cluster, [0])[0]);
}

#[test]
fn messages_keep_their_places_among_pipelined_changes() {
    let command = |words: &[&str]| command(&Vec::from_iter(words.iter().map(|&it| it.into())));
    let cluster = Cluster::of(3, &[]);
    for (node, version) in [(0, "2"), (1, "3"), (2, "2")] {
        let [mut listener, mut publisher] = connect(&cluster, [node, node]);
        listener.ask(&["HELLO", version]);
        let pair = [command(&["SUBSCRIBE", "a"]), command(&["UNSUBSCRIBE", "a"])].concat();
        let last = [command(&["SUBSCRIBE", "a", "b"]), command(&["PING"])].concat();
        publisher.send(&command(&["PUBLISH", "a", "x"]).repeat(100));
        listener.send(&[pair.repeat(50), last].concat());
        assert!(listener.receive().text().contains("$subscribe"));
        let counted = (0..100).filter(|_| publisher.receive().text() == ":1").count();
        let (mut is_subscribed, mut messages, mut pongs) = (true, 0, 0);
        while messages < counted + 2 || pongs == 0 {
            match listener.receive().text().to_lowercase() {
                text if text.contains("subscribe") => is_subscribed = !text.contains("$un"),
                text if text.contains("pong") => {
                    pongs += 1;
                    assert_eq!(publisher.ask(&["PUBLISH", "b", "x"]).text(), ":1");
                    assert_eq!(publisher.ask(&["PUBLISH", "a", "end"]).text(), ":1");
                }
                text => {
                    assert!(is_subscribed, "{text}");
                    messages += 1;
                }
            }
        }
        drop(listener);
        wait_for_no_channels(&mut publisher);
    }
}
