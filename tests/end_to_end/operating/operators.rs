//! Commands of Redis that operators use to find and solve problems.

use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::serving::text_and_http::get;
use crate::support::processes::{Cluster, Node, cachecli_command, eventually};
use crate::support::resp_client::{Reply, RespClient};

/// Connects a client and sends a first command.
fn wire(node: &Node) -> RespClient {
    let mut wire = RespClient::to(&node.address);
    assert_reply(&mut wire, "PING", "+PONG");
    wire
}

/// Sends a command whose arguments contain no spaces, and returns the reply as text.
pub fn ask(wire: &mut RespClient, words: &str) -> String {
    wire.ask(&words.split(' ').collect::<Vec<_>>()).text().replace("\\'", "'")
}

#[track_caller]
fn assert_reply(wire: &mut RespClient, words: &str, reply: &str) {
    assert_eq!(ask(wire, words), reply, "to {words}");
}

/// Waits until CLIENT LIST shows all of these commands.
fn wait_until_listed(operator: &mut RespClient, commands: &[&str]) {
    eventually("clients have sent these commands", || {
        let list = ask(operator, "CLIENT LIST");
        let is_there = commands.iter().all(|command| list.contains(command));
        if is_there { Ok(()) } else { Err(list) }
    });
}

fn many(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Many(_, replies) => replies,
        other => panic!("{other:?}"),
    }
}

#[test]
fn client_kill_with_maxage_spares_younger_clients() {
    let cluster = Cluster::one(&[]);
    let [mut operator, mut old] = [(); 2].map(|()| wire(&cluster.nodes[0]));
    assert_reply(&mut old, "PING", "+PONG");
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_reply(&mut operator, "CLIENT KILL MAXAGE 1000", ":0");
    assert_reply(&mut operator, "CLIENT KILL MAXAGE 1", ":1");
    assert!(old.is_closed());
}

#[test]
fn client_kill_disconnects_clients() {
    let cluster = Cluster::one(&[]);
    let [mut operator, mut client] = [(); 2].map(|()| wire(&cluster.nodes[0]));
    assert_reply(&mut client, "CLIENT SETNAME stray", "+OK");
    let id = client.ask(&["CLIENT", "ID"]).integer().expect("this is a number");
    assert_reply(&mut operator, "CLIENT KILL ID 999999", ":0");
    assert_reply(&mut operator, &format!("CLIENT KILL ID {id} TYPE replica"), ":0");
    // CLIENT LIST doesn't show the client any more, although its connection may still be open.
    let kill = format!("CLIENT KILL ID {id} TYPE normal USER default\r\nCLIENT LIST\r\n");
    operator.send(kill.as_bytes());
    assert_eq!(operator.receive().text(), ":1");
    let list = operator.receive().text();
    assert!(!list.contains("stray") && list.contains("cmd=client|list"), "{list}");
    assert!(client.is_closed());
    // By default, this disconnects all other clients. With SKIPME no, it also disconnects the
    // operator, after the reply.
    let mut others = [(); 3].map(|()| wire(&cluster.nodes[0]));
    others.iter_mut().for_each(|other| assert_reply(other, "PING", "+PONG"));
    // The connection that has waited for the node's start may still be open. A child that another
    // test is starting has a copy of its socket.
    eventually("only the clients of this test are connected", || {
        let list = ask(&mut operator, "CLIENT LIST");
        if list.matches(" laddr=").count() == 4 { Ok(()) } else { Err(list) }
    });
    assert_reply(&mut operator, "CLIENT KILL TYPE normal", ":3");
    assert!(others.iter_mut().all(RespClient::is_closed));
    assert_reply(&mut operator, "CLIENT KILL SKIPME no TYPE normal", ":1");
    assert!(operator.is_closed());
    // An operator can disconnect itself in a transaction. The requests behind EXEC aren't executed.
    let mut operator = wire(&cluster.nodes[0]);
    let id = operator.ask(&["CLIENT", "ID"]).integer().expect("this is a number");
    assert_reply(&mut operator, "MULTI", "+OK");
    assert_reply(&mut operator, &format!("CLIENT KILL ID {id} SKIPME no"), "+QUEUED");
    operator.send(b"EXEC\r\nSET late v\r\n");
    assert_eq!(operator.receive().text(), "*[:1]");
    assert!(operator.is_closed());
    assert_reply(&mut wire(&cluster.nodes[0]), "GET late", "$-1");
    for (wrong, why) in [
        ("CLIENT KILL 1.2.3.4:5", "-ERR No such client"),
        ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
        ("CLIENT KILL TYPE strange", "-ERR Unknown client type 'strange'"),
        ("CLIENT KILL USER nobody", "-ERR No such user 'nobody'"),
        ("CLIENT KILL MAXAGE 0", "-ERR maxage should be greater than 0"),
        ("CLIENT KILL MAXAGE x", "-ERR maxage is not an integer or out of range"),
        ("CLIENT KILL SKIPME maybe", "-ERR syntax error"),
        ("CLIENT KILL ID 1 ADDR", "-ERR syntax error"),
    ] {
        assert_reply(&mut wire(&cluster.nodes[0]), wrong, why);
    }
}

#[test]
fn client_pause_delays_requests() {
    let cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    let node = &cluster.nodes[(leader + 1) % 3];
    let [mut operator, mut writer, mut reader] = [(); 3].map(|()| wire(node));
    assert_reply(&mut writer, "SET k before", "+OK");
    assert_reply(&mut operator, "CLIENT PAUSE 86400000 WRITE", "+OK");
    writer.send(b"SET k after\r\nGET k\r\n");
    wait_until_listed(&mut operator, &["cmd=set"]);
    for _ in 0..20 {
        assert_reply(&mut reader, "GET k", "$before");
    }
    // This pause is shorter, so it doesn't change the end of the first one. But it is for all
    // requests, so reads have to wait now, too.
    assert_reply(&mut operator, "CLIENT PAUSE 1", "+OK");
    reader.send(b"GET k\r\n");
    // Commands without a key are answered during a pause.
    assert_reply(&mut operator, "DEBUG SLEEP 0.05", "+OK");
    assert_reply(&mut operator, "CLIENT UNPAUSE", "+OK");
    assert_eq!([writer.receive().text(), writer.receive().text()], ["+OK", "$after"]);
    assert!(reader.receive().text().starts_with('$'));
    // The pause ends by itself.
    let begun = Instant::now();
    assert_reply(&mut operator, "CLIENT PAUSE 200", "+OK");
    assert_reply(&mut reader, "GET k", "$after");
    assert!(begun.elapsed() >= Duration::from_millis(200));
    for (wrong, why) in [
        ("CLIENT PAUSE x", "-ERR timeout is not an integer or out of range"),
        ("CLIENT PAUSE -1", "-ERR timeout is negative"),
        ("CLIENT PAUSE 1 SOME", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
    ] {
        assert_reply(&mut operator, wrong, why);
    }
}

/// Many libraries send commands in transactions. Without this, an operator who has paused all
/// commands with such a library couldn't end the pause.
#[test]
fn commands_about_the_node_are_not_paused() {
    let cluster = Cluster::one(&[]);
    let mut operator = wire(&cluster.nodes[0]);
    assert_reply(&mut operator, "CLIENT PAUSE 86400000", "+OK");
    assert!(ask(&mut operator, "INFO keyspace").contains("# Keyspace"));
    assert_reply(&mut operator, "DBSIZE", ":0");
    assert_reply(&mut operator, "MULTI", "+OK");
    assert_reply(&mut operator, "CLIENT UNPAUSE", "+QUEUED");
    assert_reply(&mut operator, "EXEC", "*[+OK]");
    assert_reply(&mut operator, "SET k v", "+OK");
}

/// Otherwise connections of clients that gave up long ago could use up the limit on connections.
#[test]
fn a_waiting_client_that_disconnects_is_noticed() {
    let cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    let [follower, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut operator = wire(&cluster.nodes[follower]);
    cluster.nodes[other].pause();
    assert_reply(&mut operator, "SET k v", "+OK");
    let [mut waits, mut sleeps, mut held] = [(); 3].map(|()| wire(&cluster.nodes[follower]));
    waits.send(b"WAIT 2 0\r\n");
    sleeps.send(b"DEBUG SLEEP 3600\r\n");
    assert!(ask(&mut operator, "CLIENT PAUSE 86400000 WRITE").starts_with("-UNKNOWN no answer"));
    // The node doesn't read the PING behind the delayed command.
    held.send(b"SET k w\r\nPING\r\n");
    wait_until_listed(&mut operator, &["cmd=wait", "cmd=debug|sleep", "cmd=set"]);
    let blocked = |operator: &mut RespClient, clients: u32| {
        let info = ask(operator, "INFO clients");
        assert!(info.contains(&format!("blocked_clients:{clients}\\r")), "{info}");
    };
    blocked(&mut operator, 3);
    drop((waits, sleeps, held));
    eventually("the connections are closed", || {
        let list = ask(&mut operator, "CLIENT LIST");
        if list.matches("id=").count() == 1 { Ok(()) } else { Err(list) }
    });
    blocked(&mut operator, 0);
    assert!(ask(&mut operator, "CLIENT UNPAUSE").starts_with("-UNKNOWN no answer"));
    assert_reply(&mut operator, "GET k", "$v");
    cluster.nodes[other].resume();
}

#[test]
fn a_stopping_node_does_not_wait_for_debug_sleep_or_wait() {
    let mut cluster = Cluster::one(&[]);
    let [mut sleeps, mut waits, mut operator] = [(); 3].map(|()| wire(&cluster.nodes[0]));
    sleeps.send(b"DEBUG SLEEP 3600\r\n");
    waits.send(b"WAIT 1 0\r\n");
    wait_until_listed(&mut operator, &["cmd=wait", "cmd=debug|sleep"]);
    assert!(cluster.nodes[0].sigterm().success());
    assert_eq!(sleeps.receive().text(), "+OK");
    assert!(waits.is_closed());
}

/// The delayed write is refused at once, so the node doesn't have to wait for the end of the pause.
#[test]
fn a_stopping_node_ends_a_pause() {
    let mut cluster = Cluster::one(&[]);
    let [mut operator, mut writer] = [(); 2].map(|()| wire(&cluster.nodes[0]));
    assert_reply(&mut operator, "CLIENT PAUSE 86400000", "+OK");
    writer.send(b"SET k v\r\n");
    wait_until_listed(&mut operator, &["cmd=set"]);
    assert!(cluster.nodes[0].sigterm().success());
    let expected = "-CLUSTERDOWN this node is stopping, not applied: use another node";
    assert_eq!(writer.receive().text(), expected);
}

#[test]
fn slowlog_and_latency_list_slow_commands() {
    let cluster = Cluster::one(&[]);
    let mut operator = wire(&cluster.nodes[0]);
    assert_reply(
        &mut operator,
        "CONFIG GET slowlog-log-slower-than",
        "*[$slowlog-log-slower-than $10000]",
    );
    assert_reply(&mut operator, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3", "+OK");
    assert_reply(&mut operator, "CLIENT SETNAME watcher", "+OK");
    for number in 0..5 {
        assert_reply(&mut operator, &format!("SET key{number} value"), "+OK");
    }
    let long = "x".repeat(200);
    let many_words = ["DEL"].into_iter().chain([long.as_str()].into_iter().cycle().take(40));
    assert_eq!(operator.ask(&many_words.collect::<Vec<_>>()).text(), ":0");
    let entries = many(operator.ask(&["SLOWLOG", "GET", "-1"]));
    assert_reply(&mut operator, "SLOWLOG LEN", ":3");
    let newest = many(entries[0].clone());
    let words = many(newest[3].clone());
    assert_eq!(words.len(), 32);
    assert_eq!(words[1].text(), format!("${}... (72 more bytes)", "x".repeat(128)));
    assert_eq!(words[31].text(), "$... (10 more arguments)");
    assert_eq!(newest[5].text(), "$watcher");
    // Requests during the start may have been slow, too, so the first id isn't always 0.
    let ids: Vec<_> = entries.into_iter().map(|entry| many(entry)[0].integer().unwrap()).collect();
    assert!(ids[0] >= 5 && ids == [ids[0], ids[0] - 1, ids[0] - 2], "{ids:?}");
    assert_reply(&mut operator, "CONFIG SET slowlog-log-slower-than -1", "+OK");
    assert_reply(&mut operator, "SLOWLOG RESET", "+OK");
    assert_reply(&mut operator, "SET key value", "+OK");
    assert_reply(&mut operator, "SLOWLOG GET", "*[]");

    assert_reply(&mut operator, "LATENCY LATEST", "*[]");
    assert_reply(&mut operator, "CONFIG SET latency-monitor-threshold 1", "+OK");
    let large = "x".repeat(8 << 20);
    eventually("a large value takes a millisecond", || {
        assert_eq!(operator.ask(&["SET", "large", &large]).text(), "+OK");
        let latest = ask(&mut operator, "LATENCY LATEST");
        let events = ["$command ", "$event-loop ", "$event-loop-cpu "];
        if events.iter().all(|event| latest.contains(event)) { Ok(()) } else { Err(latest) }
    });
    assert_ne!(ask(&mut operator, "LATENCY HISTORY command"), "*[]");
    assert_reply(&mut operator, "LATENCY HISTORY nothing", "*[]");
    let advice = ask(&mut operator, "LATENCY DOCTOR");
    assert!(advice.contains("command: in "), "{advice}");
    assert_reply(&mut operator, "CONFIG SET latency-monitor-threshold 0", "+OK");
    assert_reply(&mut operator, "LATENCY RESET nothing", ":0");
    assert!(operator.ask(&["LATENCY", "RESET"]).integer() >= Some(1));
    assert_reply(&mut operator, "LATENCY LATEST", "*[]");
    for (wrong, why) in [
        ("slowlog-max-len x", "be parsed into an integer"),
        ("slowlog-max-len -1", "argument must be between 0 and 1024 inclusive"),
        ("slowlog-log-slower-than -2", "argument must be between -1 and"),
    ] {
        let reply = ask(&mut operator, &format!("CONFIG SET {wrong}"));
        assert!(reply.starts_with("-ERR CONFIG SET failed") && reply.contains(why), "{reply}");
    }
}

#[test]
fn wait_counts_nodes_that_have_fsynced() {
    let cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    let [follower, other] = [1, 2].map(|step| (leader + step) % 3);
    for through in [leader, follower] {
        let mut client = wire(&cluster.nodes[through]);
        let at_once = client.ask(&["WAIT", "0", "0"]).integer();
        assert!((Some(0)..=Some(2)).contains(&at_once), "{at_once:?}");
        assert_reply(&mut client, "SET k v", "+OK");
        assert_reply(&mut client, "WAIT 2 0", ":2");
        assert_reply(&mut client, "WAITAOF 1 2 0", "*[:1 :2]");
        cluster.nodes[other].pause();
        assert_reply(&mut client, "SET k w", "+OK");
        assert_reply(&mut client, "WAIT 1 0", ":1");
        assert_reply(&mut client, "WAIT 2 50", ":1");
        assert_reply(&mut client, "WAITAOF 1 2 50", "*[:1 :1]");
        // In a pipeline, the commands behind WAIT are answered after it.
        client.send(b"SET k x\r\nWAIT 2 0\r\nGET k\r\n");
        assert_eq!(client.receive().text(), "+OK");
        cluster.nodes[other].resume();
        assert_eq!([client.receive().text(), client.receive().text()], [":2", "$x"]);
        for (wrong, why) in [
            ("WAIT x 0", "-ERR value is not an integer or out of range"),
            ("WAIT 1 -1", "-ERR timeout is negative"),
            ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
            ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive"),
        ] {
            assert_reply(&mut client, wrong, why);
        }
    }
}

#[test]
fn debug_sleep_delays_only_its_own_client() {
    let cluster = Cluster::one(&[]);
    let [mut sleeper, mut other] = [(); 2].map(|()| wire(&cluster.nodes[0]));

    // This client sleeps until the test ends, so all that follows happens during its sleep.
    let mut long_sleeper = wire(&cluster.nodes[0]);
    long_sleeper.send(b"DEBUG SLEEP 3600\r\nSET k late\r\n");
    wait_until_listed(&mut other, &["cmd=debug|sleep"]);
    assert_reply(&mut other, "EXISTS k", ":0");

    let begun = Instant::now();
    sleeper.send(b"DEBUG SLEEP 0.3\r\nSET k v\r\n");
    assert_eq!([sleeper.receive().text(), sleeper.receive().text()], ["+OK", "+OK"]);
    assert!(begun.elapsed() >= Duration::from_millis(300));
    assert_reply(&mut other, "DEBUG SLEEP x", "-ERR DEBUG SLEEP takes 0 to 3600 seconds");
    assert_reply(&mut other, "DEBUG SET-ACTIVE-EXPIRE 0", "+OK");
    assert_reply(&mut other, "DEBUG LOG \u{1b}[31mhello", "+OK");
    cluster.nodes[0].wait_log("DEBUG LOG: \\x1b[31mhello");
    assert_reply(&mut other, "DEBUG JMAP", "-ERR unknown subcommand 'JMAP'. Try DEBUG HELP.");
    assert_reply(&mut other, "CLUSTER INFO", "-ERR This instance has cluster support disabled");
    assert_reply(&mut other, "FUNCTION FLUSH", "+OK");
    let help = ask(&mut other, "OBJECT HELP");
    assert!(help.contains("+FREQ +    Returns a key's access frequency"), "{help}");
}

#[test]
fn object_idletime_at_a_follower_sees_the_writes_before_it_in_a_pipeline() {
    let cluster = Cluster::of(3, &[]);
    let mut client = wire(&cluster.nodes[(cluster.hold_leader() + 1) % 3]);
    for number in 0..20 {
        client.send(format!("SET k{number} v\r\nOBJECT IDLETIME k{number}\r\n").as_bytes());
        assert_eq!(client.receive().text(), "+OK");
        assert!(client.receive().integer().is_some(), "k{number} is missing");
    }
}

#[test]
fn object_freq_and_idletime_need_the_matching_policy() {
    let cluster = Cluster::one(&[]);
    let mut client = wire(&cluster.nodes[0]);
    assert_reply(&mut client, "SET k v", "+OK");
    let reply = ask(&mut client, "OBJECT FREQ k");
    assert!(reply.contains("policy is not selected"), "{reply}");
    assert_reply(&mut client, "OBJECT IDLETIME k", ":0");
    assert_reply(&mut client, "CONFIG SET maxmemory-policy allkeys-lfu", "+OK");
    for _ in 0..50 {
        assert_reply(&mut client, "GET k", "$v");
    }
    let often = client.ask(&["OBJECT", "FREQ", "k"]).integer();
    assert!((Some(6)..Some(50)).contains(&often), "{often:?}");
    assert_eq!(
        client.ask(&["OBJECT", "FREQ", "k"]).integer(),
        often,
        "OBJECT FREQ doesn't count as a use"
    );
    assert_reply(&mut client, "OBJECT FREQ nothing", "$-1");
    assert!(ask(&mut client, "OBJECT IDLETIME k").contains("LFU maxmemory policy is selected"));
    assert_reply(&mut client, "CONFIG SET maxmemory-policy allkeys-lru", "+OK");
    let begun = Instant::now();
    assert_reply(&mut client, "GET k", "$v");
    let idle = client.ask(&["OBJECT", "IDLETIME", "k"]).integer().expect("this is a number");
    assert!(idle <= begun.elapsed().as_secs() as i64, "{idle}");
    assert_reply(&mut client, "OBJECT IDLETIME nothing", "$-1");
    // OBJECT IDLETIME itself doesn't count as a use.
    eventually("the key is idle for a second", || {
        match client.ask(&["OBJECT", "IDLETIME", "k"]).integer() {
            Some(1..) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Commands about the node take effect at EXEC, in their order. After DISCARD, they have no effect.
#[test]
fn commands_about_the_node_work_in_a_transaction() {
    let cluster = Cluster::one(&[]);
    let mut client = wire(&cluster.nodes[0]);
    let queue = |client: &mut RespClient, commands: &[&str]| {
        assert_reply(client, "MULTI", "+OK");
        commands.iter().for_each(|command| assert_reply(client, command, "+QUEUED"));
    };
    queue(&mut client, &["CONFIG SET slowlog-max-len 7", "CLIENT SETINFO lib-name never"]);
    assert_reply(&mut client, "DISCARD", "+OK");
    assert_reply(&mut client, "CONFIG GET slowlog-max-len", "*[$slowlog-max-len $128]");
    assert!(!ask(&mut client, "CLIENT INFO").contains("never"));

    let commands = [
        "SET k v",
        "CONFIG SET slowlog-max-len 7",
        "CONFIG GET slowlog-max-len",
        "CONFIG SET slowlog-max-len x",
        "TIME",
        "INFO keyspace",
        "ROLE",
        "CLIENT SETINFO lib-name some",
        "GET k",
    ];
    queue(&mut client, &commands);
    let replies: Vec<_> = many(client.ask(&["EXEC"])).iter().map(Reply::text).collect();
    assert_eq!(replies[..3], ["+OK", "+OK", "*[$slowlog-max-len $7]"]);
    assert!(replies[3].starts_with("-ERR CONFIG SET failed"), "{replies:?}");
    assert!(replies[4].starts_with("*[$1"), "{replies:?}");
    assert_eq!(replies[5], "$# Keyspace\\r\\ndb0:keys=1,expires=0,avg_ttl=0,subexpiry=0\\r\\n");
    assert!(replies[6].starts_with("*[$master "), "{replies:?}");
    assert_eq!(replies[7..], ["+OK", "$v"]);
    assert!(ask(&mut client, "CLIENT INFO").contains("lib-name=some"));
    assert_reply(&mut client, "MULTI", "+OK");
    assert_reply(&mut client, "DEBUG SLEEP 0", "-ERR Command not allowed inside a transaction");
    assert_reply(
        &mut client,
        "EXEC",
        "-EXECABORT Transaction discarded because of previous errors.",
    );
}

#[test]
fn values_are_compared_by_digest() {
    let cluster = Cluster::one(&[]);
    let mut client = wire(&cluster.nodes[0]);
    assert_reply(&mut client, "SET k value", "+OK");
    let digest = ask(&mut client, "DIGEST k").replace('$', "");
    assert_reply(&mut client, &format!("SET k other IFDNE {digest}"), "$-1");
    assert_reply(&mut client, &format!("SET k other IFDEQ {digest} GET"), "$value");
    assert_reply(&mut client, &format!("DELEX k IFDEQ {digest}"), ":0");
    assert_reply(&mut client, "DELEX k IFNE other", ":0");
    assert_reply(&mut client, "SET absent v IFNE v", "+OK");
    assert_reply(&mut client, "DELEX absent IFEQ v", ":1");
    assert_reply(&mut client, "DELEX absent IFNE v", ":0");
    assert_reply(&mut client, "MSETEX 2 k 1 new 2 XX", ":0");
    assert_reply(&mut client, "MSETEX 2 k 1 new 2 EX 100", ":1");
    assert_reply(&mut client, "MGET k new", "*[$1 $2]");
    assert_reply(&mut client, "TTL new", ":100");
    assert_reply(&mut client, "COMMAND GETKEYS MSETEX 2 k 1 new 2 NX", "*[$k $new]");
    assert_reply(&mut client, "HSET h f v", ":1");
    let no_string = "-ERR Key should be of string type if conditions are specified";
    for (wrong, why) in [
        ("DELEX h IFEQ v", no_string),
        ("DELEX h IFDNE 0123456789abcdef", no_string),
        ("DELIFEQ h v", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("DELEX k IFDEQ 123", "-ERR digest must be exactly 16 hexadecimal characters"),
        ("DELEX k IF v", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
        ("DELEX k IFEQ", "-ERR wrong number of arguments for 'delex' command"),
        ("MSETEX 0 k v", "-ERR invalid numkeys value"),
        ("MSETEX 1 k v PX 9223372036854775807", "-ERR invalid expire time in 'msetex' command"),
        ("MSETEX 2 k v", "-ERR wrong number of arguments for 'msetex' command"),
        ("MSETEX 1 k v IFEQ w", "-ERR syntax error"),
    ] {
        assert_reply(&mut client, wrong, why);
    }
}

#[test]
fn a_follower_tells_how_well_its_cluster_is() {
    let mut cluster = Cluster::of(3, &[]);
    let leader = cluster.wait_leader();
    let (asked, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (mut wire, address) = (wire(&cluster.nodes[asked]), cluster.nodes[asked].address.clone());
    let status = || {
        let mut cachecli = cachecli_command();
        let output = cachecli.args(["--addr", &address, "status"]).output().expect("cachecli runs");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        (output.status.code(), printed)
    };
    cluster.nodes[other].kill9();
    let warning = format!("hear {}, so no further voter may fail", cluster.nodes[other].name);
    cluster.nodes[asked].wait_warning(&warning);
    let info = ask(&mut wire, "INFO replication");
    let leader_port = cluster.nodes[leader].address.rsplit(':').next().expect("a port").to_owned();
    let port = format!("port={leader_port},state=online");
    assert!(info.contains("connected_slaves:1") && info.contains(&port), "{info}");
    let (code, printed) = status();
    assert!(code == Some(0) && printed.contains(&warning), "{printed}");
    let found = get(&cluster.nodes[asked], "/status").json();
    assert_eq!(found["silent_members"][0], cluster.nodes[other].name, "{found}");
    assert_eq!(found["tolerated_failures"], 0, "{found}");
    let role = ask(&mut wire, "ROLE");
    assert!(role.contains(&format!("${leader_port} $")), "{role}");
    cluster.nodes[leader].kill9();
    eventually("PING fails", || match ask(&mut wire, "PING") {
        reply if reply.starts_with("-MASTERDOWN ") => Ok(()),
        reply => Err(reply),
    });
    assert!(ask(&mut wire, "ROLE").ends_with(" *[]]"));
    assert_eq!(status().0, Some(4));
    cluster.nodes[asked].restart();
    cluster.nodes[asked].wait_warning("no leader");
    let mut wire = RespClient::to(&address);
    assert!(ask(&mut wire, "PING").starts_with("-LOADING "));
    assert!(ask(&mut wire, "INFO persistence").contains("nloading:1"));
    assert_eq!(get(&cluster.nodes[asked], "/ready").status, 503);
}

#[test]
fn consoles_and_scripts_get_the_replies_that_they_expect() {
    let cluster = Cluster::one(&[]);
    let wire = &mut wire(&cluster.nodes[0]);
    for (words, reply) in [
        ("COMMAND LIST FILTERBY PATTERN CONFIG|?et", "*[$config|get $config|set]"),
        ("COMMAND LIST FILTERBY ACLCAT transaction", "*[$discard $exec $multi $unwatch $watch]"),
        ("COMMAND LIST FILTERBY MODULE json", "*[]"),
        ("COMMAND GETKEYS MEMORY USAGE key", "*[$key]"),
        ("CONFIG SET repl-backlog-size 1mb", "+OK"),
        ("CONFIG GET replicaof tcp-keepalive", "*[$tcp-keepalive $300 $replicaof $]"),
        ("CONFIG SET daemonize yes", "can't set immutable config"),
        ("MODULE LIST", "*[]"),
        ("FUNCTION LIST", "*[]"),
        ("INFO stats", "ninstantaneous_ops_per_sec:"),
        ("SAVE", "`cachecli backup`"),
        ("BGSAVE SCHEDULE", "`cachecli export`"),
        ("INCRBYFLOAT f +inf", "-ERR increment would produce NaN or Infinity"),
        ("SET f text", "+OK"),
        ("INCRBYFLOAT f -inf", "-ERR value is not a valid float"),
        ("OBJECT IDLETIME f", ":0"),
        ("MEMORY STATS", "$keys.count :1 "),
        ("WATCH a b", "+OK"),
        ("CLIENT INFO", " multi=-1 watch=2 qbuf="),
        ("CLIENT LIST", " events=r cmd=client|list "),
        ("INFO commandstats", "cmdstat_incrbyfloat:calls=2,"),
        ("CONFIG SET slowlog-log-slower-than 0", "+OK"),
        ("AUTH app secret", "-WRONGPASS"),
        ("ECHO local", "$local"),
        ("SLOWLOG GET 1", "*[$ECHO $local]"),
        ("SLOWLOG GET 3", "*[$AUTH $(redacted)]"),
        ("CONFIG RESETSTAT", "+OK"),
        ("INFO commandstats", "$# Commandstats\\r\\ncmdstat_config|resetstat:calls=1,"),
        ("CONFIG SET notify-keyspace-events Ex", "+OK"),
    ] {
        let found = ask(wire, words);
        assert!(found.contains(reply), "{words}: {found}");
    }
    let saved_at_s: u64 = ask(wire, "LASTSAVE")[1..].parse().expect("a number");
    assert!(UNIX_EPOCH.elapsed().expect("a clock").as_secs().abs_diff(saved_at_s) < 600);
    eventually("the clock has passed the start", || {
        let time = ask(wire, "TIME");
        if time.contains(&format!("${saved_at_s} ")) { Err(time) } else { Ok(()) }
    });
    assert_eq!(ask(wire, "LASTSAVE"), format!(":{saved_at_s}"));
    assert!(ask(wire, "INFO persistence").contains(&format!("rdb_last_save_time:{saved_at_s}")));

    let info = ask(wire, "INFO memory");
    let shown = info.split("used_memory_rss:").nth(1).and_then(|it| it.split('\\').next());
    let shown: u64 = shown.and_then(|it| it.parse().ok()).expect("a number");
    let peak = cluster.nodes[0].peak_resident_bytes();
    // Only Linux shows this test the memory of another process.
    let expected = if cfg!(target_os = "linux") { peak / 2..peak * 2 } else { 1 << 20..1 << 30 };
    assert!(expected.contains(&shown), "{shown} bytes, {peak} at the peak");
    let limit = ["CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0 pubsub 1 1 1"];
    assert_eq!(wire.ask(&limit).text(), "+OK");
    assert_eq!(wire.ask(&["SET", "large", &"x".repeat(3 << 20)]).text(), "+OK");
    wire.send(b"GET large\r\n");
    cluster.nodes[0].wait_log("more than 2097152 bytes of unread replies");
}
