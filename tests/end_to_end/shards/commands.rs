//! What clients can do at any node. Of two shards, the first has the key `b`, and the second `a`.

use std::collections::BTreeSet;

use super::{Shards, ask, check, cluster_address};
use crate::serving::large_replies::pipeline_through_outage;
use crate::support::processes::eventually;
use crate::support::resp_client::{Reply, RespClient, command};

fn send(client: &mut RespClient, line: &str) {
    client.send(&command(&Vec::from_iter(line.split(' ').map(Vec::from))));
}

fn two() -> Shards {
    let shards = Shards::start(2, 1, &[]);
    shards.add(1);
    shards
}

fn numbered(count: usize, word: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(word)).join(" ")
}

#[test]
fn values_versions_scripts_and_waiters_survive_adding_and_removing_a_shard() {
    let shards = Shards::start(2, 1, &[]);
    let [first, popper, reader, watcher] = &mut [0; 4].map(|it| shards.client(it));
    let pairs = numbered(30_000, |i| format!("{i} {i:040}"));
    check(
        first,
        &format!("MSET {pairs} => +OK\nHSET {{a}}h {pairs} => :\nZADD {{a}}z {pairs} => :"),
    );
    check(
        first,
        "SET a 1 EX 900 => +OK
         HEXPIRE {a}h 900 FIELDS 1 7 => *[:1]
         SETBIT {a}bits 9000000 1 => :0
         XADD {a}x 1 k v => $
         XGROUP CREATE {a}x g 0 => +OK",
    );
    let digest = ask(first, "SCRIPT LOAD return(7)").replace('$', "");
    let contents = |client: &mut _| {
        ["DUMP {a}z", "DUMP {a}x", "GET {a}bits", "HGETALL {a}h"].map(|line| ask(client, line))
    };
    let before = contents(first);
    check(watcher, "WATCH a => +OK");
    send(popper, "BLPOP {a}list 0");
    send(reader, "XREAD BLOCK 0 STREAMS {a}x $");
    check(&mut shards.client(1), "PING => -LOADING\nGET a => -CLUSTERDOWN");
    assert!(shards.cli(2, &format!("shards add {}", shards.address(1))).contains("CROSSSLOT"));

    shards.add(1);
    let second = &mut shards.client(1);
    assert!((14_000..16_000).contains(&shards.all.nodes[0].user().status().unwrap().keys));
    assert!(contents(second) == before);
    check(watcher, "MULTI => +OK\nINCR a => +QUEUED\nEXEC => *[:2]");
    check(
        second,
        &format!("EVALSHA {digest} 1 a => :7\nDBSIZE => :30005\nRPUSH {{a}}list x => :1"),
    );
    assert_eq!(popper.receive().text(), "*[${a}list $x]");

    shards.cli(0, "shards remove b");
    assert!(contents(first) == before);
    check(
        first,
        "TTL a => :8\nHTTL {a}h FIELDS 1 7 => *[:8\nDBSIZE => :30005\nXADD {a}x 2 k w => $",
    );
    assert_eq!(reader.receive().text(), "*[*[${a}x *[*[$2-0 *[$k $w]]]]]");
    check(second, "PING => -LOADING");
    assert_eq!(shards.all.nodes[1].user().status().unwrap().keys, 0);
}

#[test]
fn commands_on_several_slots_are_split_or_refused() {
    let shards = two();
    let keys = numbered(12_000, |i| i.to_string());
    for client in &mut [0, 1].map(|it| shards.client(it)) {
        check(
            client,
            "MSET a 1 b 2 => +OK
             MGET b none a => *[$2 $-1 $1]
             EXISTS a b a => :3
             KEYS * => *[$b $a]
             RANDOMKEY => $
             OBJECT IDLETIME a => :
             RENAME a b => -CROSSSLOT
             BLPOP a b 0 => -CROSSSLOT
             EVAL return(redis.call('get','b')) 1 a => -CROSSSLOT
             EVAL return(redis.call('get','b')) 0 => -CROSSSLOT
             EVAL return(redis.call('get','a')) 1 {a}other => $1
             MULTI => +OK
             INCR a => +QUEUED
             INCR b => +QUEUED
             EXEC => -CROSSSLOT
             MULTI => +OK
             KEYS * => +QUEUED
             EXEC => -CROSSSLOT
             MULTI => +OK
             OBJECT IDLETIME a => +QUEUED
             WAIT 0 0 => +QUEUED
             EXEC => *[:
             CLIENT TRACKING on => -ERR with shards
             CLUSTER SLOTS => -ERR This instance has cluster support disabled
             SELECT 1 => +OK
             SET a x => +OK
             RENAME a b => +OK
             WAIT 0 0 => :0
             MULTI => +OK
             KEYS * => +QUEUED
             EXEC => *[*[$b]]
             DBSIZE => :1
             SELECT 0 => +OK
             DEL a b => :2",
        );
        check(client, &format!("MSET b 1 {{a}}{} 1 => -ERR\nEXISTS b => :0", "x".repeat(270_000)));
        check(client, &format!("MSET {} => +OK", numbered(12_000, |i| format!("{i} {i}"))));
        assert!(ask(client, &format!("MGET {keys}")).replace('$', "") == format!("*[{keys}]"));
        let Reply::Many(_, all) = client.ask(&["KEYS", "*"]) else { panic!() };
        assert_eq!(all.len(), 12_000);
        check(client, &format!("EXISTS {keys} => :12000\nFLUSHALL => +OK\nDBSIZE => :0"));
    }
    assert_eq!(
        ["incr a", "incr a", "flushall", "incr a"].map(|it| shards.cli(0, it)),
        ["1\n", "2\n", "OK\n", "1\n"]
    );
}

#[test]
fn keys_lists_each_key_once_while_slots_move_and_randomkey_reaches_all_shards() {
    let shards = Shards::start(2, 1, &[]);
    let client = &mut shards.client(0);
    check(client, &format!("MSET {} => +OK", numbered(30_000, |i| format!("{i} {i:0400}"))));

    let mut listings = 0;
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| shards.add(1));
        while !adding.is_finished() {
            let reply = client.ask(&["KEYS", "*"]);
            let Reply::Many(_, all) = reply else { panic!("{}", reply.text()) };
            let distinct = BTreeSet::from_iter(all.iter().map(Reply::text));
            assert_eq!([all.len(), distinct.len()], [30_000; 2]);
            listings += 1;
        }
    });
    assert!(listings > 1);

    check(client, "FLUSHALL => +OK\nRANDOMKEY => $-1");
    check(client, &format!("MSET {} => +OK", numbered(20, |i| format!("{i} v"))));
    let chosen = BTreeSet::from_iter((0..600).map(|_| ask(client, "RANDOMKEY")));
    assert_eq!(chosen.len(), 20, "{chosen:?}");
}

#[test]
fn messages_users_scripts_and_functions_reach_all_shards() {
    let shards = two();
    let [first, second, near, far] = &mut [0, 1, 0, 1].map(|it| shards.client(it));
    let similar = &mut shards.client(1);
    check(similar, "SUBSCRIBE __keys => *[$subscribe");
    check(first, "PUBLISH __keys 1 => :1");
    check(near, "SUBSCRIBE news => *[$subscribe");
    check(far, "SUBSCRIBE news __keyevent@0__:set => *[$subscribe");
    far.receive();
    check(second, "PUBLISH news 1 => :2\nEVAL return(redis.call('publish','news',2)) 1 a => :0");
    for number in [1, 2] {
        let expected = format!("*[$message $news ${number}]");
        assert_eq!([near.receive().text(), far.receive().text()], [expected.clone(), expected]);
    }
    check(second, "CONFIG SET notify-keyspace-events EA => +OK\nSET a 1 => +OK");
    assert_eq!(far.receive().text(), "*[$message $__keyevent@0__:set $a]");

    let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    assert_eq!(second.ask(&["FUNCTION", "LOAD", library]).text(), "$lib");
    let digest = ask(first, "EVAL return(redis.sha1hex('return(5)')) 0").replace('$', "");
    check(
        first,
        &format!("FCALL f 1 a => :7\nEVAL return(5) 1 b => :5\nEVALSHA {digest} 1 a => :5"),
    );
    check(first, &format!("SCRIPT FLUSH => +OK\nEVALSHA {digest} 1 a => -NOSCRIPT"));
    check(first, "ACL SETUSER ann on >secret ~b +get => +OK");
    check(second, "AUTH ann secret => +OK\nGET b => $-1\nGET a => -NOPERM\nSET b 1 => -NOPERM");
    let direct = &mut RespClient::to(&cluster_address(&shards.all.nodes[1]));
    assert_eq!(direct.ask(&["FUNCTION", "LOAD", library]).text(), "$lib");
}

#[test]
fn a_follower_of_the_second_shard_redirects_a_write_with_its_message_and_serves_readonly() {
    let shards = Shards::start(2, 3, &[]);
    shards.add(1);
    let follower = &shards.all.nodes[3 + (shards.leader(1) + 1) % 3];
    let client = &mut RespClient::to(&cluster_address(follower));
    eventually("the follower redirects", || {
        client.send(b"SET a new\r\nPUBLISH news a\r\n");
        let [write, message] = [(); 2].map(|()| client.receive().text());
        let leader = cluster_address(&shards.all.nodes[shards.leader(1)]);
        if write != format!("-MOVED 15495 {leader}") {
            return Err(write);
        }
        assert_eq!(message, write, "subscribers would read the old value");
        Ok(())
    });
    check(client, "READONLY => +OK");
    client.send(b"SET a new\r\nGET a\r\n");
    let [write, read] = [(); 2].map(|()| client.receive().text());
    assert!(write.starts_with("-MOVED") && read == write, "the read would miss the write: {read}");

    let reply = ask(client, "XREAD BLOCK 10 STREAMS {a}stream $");
    assert!(!reply.starts_with('-'), "{reply}");
}

#[test]
fn the_cluster_port_names_the_owners_and_redirects() {
    let shards = Shards::start(2, 1, &[]);
    let [own, other] = [0, 1].map(|it| cluster_address(&shards.all.nodes[it]));
    let [client, blocked] = &mut [0; 2].map(|_| RespClient::to(&own));
    eventually("the port is stored", || {
        let slots = ask(client, "CLUSTER SLOTS");
        if slots.starts_with("*[*[:0 :16383 *[$127.") { Ok(()) } else { Err(slots) }
    });
    check(client, "SET a 1 => +OK\nSET b 2 => +OK");
    send(blocked, "BLPOP {a}list 0");
    let subscriber = &mut RespClient::to(&own);
    check(subscriber, "SSUBSCRIBE a => *[$ssubscribe\nSSUBSCRIBE b => *[$ssubscribe");
    shards.add(1);
    assert_eq!(subscriber.receive().text(), "*[$sunsubscribe $a :1]");
    assert_eq!(blocked.receive().text(), format!("-MOVED 15495 {other}"));
    check(
        client,
        "GET a => -MOVED 15495
         GET b => $2
         MGET a b => -CROSSSLOT
         CLUSTER KEYSLOT a => :15495
         CLUSTER COUNTKEYSINSLOT 3300 => :1
         CLUSTER COUNTKEYSINSLOT 15495 => :0
         CLUSTER GETKEYSINSLOT 3300 5 => *[$b]
         CLUSTER GETKEYSINSLOT 16384 5 => -ERR Invalid slot
         CLUSTER INFO => $cluster_state:ok
         CLUSTER SHARDS => *[*[$slots *[:0 :8191]
         MULTI => +OK
         CLUSTER SHARDS => +QUEUED
         EXEC => *[-ERR
         DBSIZE => :1
         KEYS * => *[$b]
         SELECT 1 => -ERR SELECT is not allowed",
    );
    assert!(ask(client, "CLUSTER NODES").contains(&format!("{other}@0 master -")));
    assert!(ask(client, "INFO").contains("cluster_enabled:1"));
}

#[test]
fn a_shard_with_raised_versions_evicts() {
    let shards =
        Shards::start(2, 1, &["--max-memory-bytes=2mb", "--max-memory-policy=allkeys-lru"]);
    let client = &mut shards.client(0);
    (0..5000).for_each(|_| send(client, "INCR a"));
    (0..5000).for_each(|_| _ = client.receive());
    shards.add(1);
    (0..100).for_each(|i| check(client, &format!("SET {{a}}{i} {:050000} => +OK", 0)));
}

#[test]
fn a_write_that_a_blocked_command_waits_for_is_repeated_after_a_move() {
    let shards = Shards::start(2, 1, &[]);
    let line = format!("shards add --yes {}", shards.address(1));
    let (mut adding, client) = (shards.command(&line).spawn().unwrap(), &mut shards.client(0));
    let other = &mut shards.client(0);
    while adding.try_wait().unwrap().is_none() {
        (0..200).for_each(|i| send(client, &format!("INCR {i}")));
        send(client, "BLPOP b 0");
        (0..200).for_each(|_| assert!(client.receive().integer().is_some()));
        check(other, "RPUSH b x => :1");
        assert_eq!(client.receive().text(), "*[$b $x]");
    }
    assert!(adding.wait().unwrap().success());
}

/// The keys `a` and `b` belong to different shards.
#[test]
fn large_reads_from_both_shards_only_slow_their_client_down() {
    let shards = Shards::start(2, 1, &[]);
    shards.add(1);
    for (shard, read) in [(0, "HGETALL {KEY}hash"), (1, "GET KEY"), (0, "MGET KEY absent c")] {
        crate::serving::large_replies::check_pipeline(&mut shards.client(shard), read);
    }
}

/// The pipeline has 150 MB, which is more than twice a node's limit on pending requests.
#[test]
fn large_writes_through_a_tunnel_only_slow_their_client_down() {
    let shards = two();
    let (client, value) = (&mut shards.client(0), "x".repeat(200_000));
    for _ in 0..750 {
        send(client, &format!("SET a {value}"));
        send(client, "INCR {a}count");
    }
    for count in 1..=750 {
        assert_eq!(client.receive().text(), "+OK");
        assert_eq!(client.receive().integer(), Some(count));
    }
}

#[test]
fn a_failure_refuses_the_undecoded_writes_for_its_own_shard_only() {
    let shards = Shards::start(2, 3, &[]);
    shards.add(1);
    let leader = shards.leader(0);
    let followers = [1, 2].map(|step| &shards.all.nodes[(leader + step) % 3]);
    let address = &shards.all.nodes[leader].address;
    RespClient::to(address).ask(&[["RPUSH", "b"].as_slice(), &["x"; 60]].concat());
    let lines = "LPOP b\r\n".repeat(60);
    let replies = pipeline_through_outage(address, &followers, &(lines + "RPUSH a x\r\n"));
    assert!(replies[..60].iter().all(|reply| reply.starts_with('-')), "{replies:?}");
    assert_eq!(replies[60], ":1");
}

#[test]
fn the_undecoded_reads_of_a_shard_without_a_leader_fail_with_the_first() {
    let mut shards = Shards::start(2, 3, &[]);
    shards.add(1);
    let follower = (shards.leader(0) + 1) % 3;
    let mut client = RespClient::to(&shards.all.nodes[follower].address);
    client.ask(&["ECHO", "connected"]);
    let mut across_shards = RespClient::to(&shards.all.nodes[follower].address);
    across_shards.ask(&["ECHO", "connected"]);
    [1, 2].into_iter().for_each(|step| shards.all.nodes[(follower + step) % 3].kill9());
    across_shards.send("MGET a b\r\n".repeat(20).as_bytes());
    // Most of these stay in the socket until the first has failed.
    client.send("GET b\r\n".repeat(30_000).as_bytes());
    assert!(client.receive().text().starts_with("-BUSY"));
    // With a timeout for each part of the pipeline, this would take more than half a minute.
    let start = std::time::Instant::now();
    for (mut client, count) in [(client, 29_999), (across_shards, 20)] {
        for number in 0..count {
            assert!(client.receive().text().starts_with("-BUSY"));
            assert!(start.elapsed().as_secs() < 20, "only {number} of {count} have failed");
        }
    }
}

#[test]
fn the_messages_of_one_client_keep_their_order_through_all_shards() {
    let shards = Shards::start(3, 1, &[]);
    shards.cli(0, &format!("shards add --yes {}", shards.all.addresses()[1..].join(" ")));
    let [subscriber, client] = &mut [0, 1].map(|shard| shards.client(shard));
    check(subscriber, "SUBSCRIBE news => *[$subscribe");
    let digest =
        ask(client, "SCRIPT LOAD return(redis.call('publish','news',ARGV[1]))").replace('$', "");
    // Each of the keys `a`, `b` and `c` is in another shard.
    let line = |number: usize| match ["a", "b", "c", "", "a", ""][number % 6] {
        "" => format!("PUBLISH news {number}"),
        key => format!("EVALSHA {digest} 1 {key} {number}"),
    };
    (0..60).for_each(|number| check(client, &format!("{} => :", line(number))));
    (60..120).for_each(|number| send(client, &line(number)));
    for number in 0..120 {
        assert_eq!(subscriber.receive().text(), format!("*[$message $news ${number}]"));
    }
}

#[test]
fn a_subscriber_gets_the_notifications_of_all_shards_once_that_is_set() {
    let shards = Shards::start(3, 1, &[]);
    let [client, subscriber] = &mut [0; 2].map(|shard| shards.client(shard));
    check(client, "CONFIG SET notify-keyspace-events E$ => +OK");
    shards.says("cachecli shards add --yes $2", 0, "CONFIG SET notify-all-shards yes");
    check(
        &mut shards.client(1),
        "CONFIG GET notify-keyspace-events => *[$notify-keyspace-events $$E]",
    );
    check(subscriber, "SUBSCRIBE __keyevent@0__:set => *[$subscribe");
    check(client, "SET a 1 => +OK\nSET b 1 => +OK");
    assert_eq!(subscriber.receive().text(), "*[$message $__keyevent@0__:set $b]");

    // The subscription lacks the other shards, so its client has to connect again.
    check(client, "CONFIG SET notify-all-shards yes => +OK");
    assert!(subscriber.is_closed());
    shards.add(2);
    let subscriber = &mut shards.client(2);
    check(subscriber, "SUBSCRIBE __keyevent@0__:set => *[$subscribe");
    for key in ["a", "b", "c"] {
        check(client, &format!("SET {key} 2 => +OK"));
        assert_eq!(subscriber.receive().text(), format!("*[$message $__keyevent@0__:set ${key}]"));
    }
}

#[test]
fn a_read_does_not_overtake_the_subscription_to_the_channel_with_its_name() {
    // Two threads that read sockets could hand over their requests in either order.
    let shards = Shards::start(2, 1, &["--io-threads=1"]);
    shards.add(1);
    let [reader, worker] = &mut [1, 0].map(|shard| shards.client(shard));
    for number in 0..100 {
        let (subscriber, name) = (&mut shards.client(1), format!("{{a}}{number}"));
        // Both are in one packet, so the first reply shows that the node has read the second.
        let packet = [["ECHO", "read"], ["SUBSCRIBE", &name]].map(|it| command(&it.map(Vec::from)));
        subscriber.send(&packet.concat());
        assert_eq!(subscriber.receive().text(), "$read");
        ask(reader, &format!("{} {name}", ["GET", "MGET {a}other d"][number % 2]));
        check(worker, &format!("PUBLISH {name} done => :"));
        subscriber.receive();
        assert_eq!(subscriber.receive().text(), format!("*[$message ${name} $done]"));
    }
}

#[test]
fn a_burst_of_large_writes_waits_for_all_shards() {
    let shards = Shards::start(2, 1, &["--request-timeout-ms=60000"]);
    shards.add(1);
    crate::serving::bursts::check_burst_of_writes(|| shards.client(0));
}

#[test]
fn a_blocking_pop_that_has_waited_for_its_turn_finds_what_is_there() {
    let shards = two();
    let [other, worker] = &mut [0; 2].map(|shard| shards.client(shard));
    check(other, "RPUSH {a}jobs job => :1");
    let endless = ["EVAL", "while true do end", "1", "{a}other"];
    other.send(&command(&endless.map(Vec::from)));
    let pipeline = ["GET {a}setting", "BLPOP {a}jobs 0.01"];
    pipeline.into_iter().for_each(|line| send(worker, line));
    assert_eq!([worker.receive().text(), worker.receive().text()], ["$-1", "*[${a}jobs $job]"]);
}
