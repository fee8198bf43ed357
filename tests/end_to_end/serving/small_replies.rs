//! Details of replies that the tests of Redis check, and that clients and exporters read.

use crate::operating::operators::ask;
use crate::support::processes::{Cluster, eventually, run};
use crate::support::resp_client::{RespClient, command};

fn one_node(flags: &[&str]) -> (Cluster, RespClient) {
    let cluster = Cluster::one(flags);
    let client = RespClient::to(&cluster.nodes[0].address);
    (cluster, client)
}

/// Checks that the reply to each command begins with the text beside it.
#[track_caller]
fn assert_replies(client: &mut RespClient, cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        let reply = ask(client, line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

/// Returns the number that follows a text in a reply.
#[track_caller]
fn field(text: &str, name: &str) -> u64 {
    let (_, rest) = text.split_once(name).unwrap_or_else(|| panic!("no {name} in {text}"));
    rest.split(|letter: char| !letter.is_ascii_digit()).next().unwrap().parse().unwrap()
}

fn info(client: &mut RespClient, name: &str) -> u64 {
    field(&ask(client, "INFO"), &format!("{name}:"))
}

/// Sends a blocking command or a subscription without reading its reply.
fn send(client: &mut RespClient, line: &str) {
    client.send(&command(&Vec::from_iter(line.split(' ').map(Vec::from))));
}

fn wait_until_blocked(observer: &mut RespClient) {
    eventually("a client waits for a key", || match info(observer, "total_blocking_keys") {
        0 => Err("no key has a waiter".to_owned()),
        _ => Ok(()),
    });
}

#[test]
fn a_malformed_digest_is_an_error_only_if_the_key_exists() {
    let (_cluster, mut client) = one_node(&[]);
    let malformed = "-ERR digest must be exactly 16";
    let cases = [
        ("SET a new IFDEQ 0", "$-1"),
        ("SET a new IFDEQ 0 GET", "$-1"),
        ("DELEX a IFDEQ 0", ":0"),
        ("DELEX a IFDNE 0", ":0"),
        ("EXISTS a", ":0"),
        ("SET a first IFDNE 0", "+OK"),
        ("SET b first IFDNE 0 GET EX 100", "$-1"),
        ("SET a second IFDNE 0", malformed),
        ("SET a second IFDEQ 0 GET", malformed),
        ("DELEX a IFDNE 0", malformed),
        ("MGET a b", "*[$first $first]"),
        ("EVAL return(redis.call('set','c','v','ifdne','')) 0", "+OK"),
        ("EVAL return(redis.call('set','c','v','ifdne','')) 0", malformed),
    ];
    assert_replies(&mut client, &cases);
}

#[test]
fn commands_and_rules_are_described_as_in_redis() {
    let (_cluster, mut client) = one_node(&[]);
    let invalid = "-ERR Invalid arguments specified";
    let cases = [
        ("COMMAND GETKEYSANDFLAGS SET k v IFEQ old", "*[*[$k *[+RW +update]]]"),
        ("COMMAND GETKEYSANDFLAGS SET k IFEQ", "*[*[$k *[+OW +update]]]"),
        ("COMMAND GETKEYS ZINTERSTORE result 9 one", invalid),
        ("COMMAND GETKEYS LMPOP 0 list LEFT", invalid),
        ("COMMAND GETKEYS XREAD COUNT 1 a b", invalid),
        ("COMMAND GETKEYS EVAL script 3 one", "*[]"),
        ("COMMAND INFO SORT_RO", "*[*[$sort_ro :-2 *[+readonly +movablekeys]"),
        ("ACL SETUSER app %RW +@all -@blocking", "+OK"),
        ("ACL DRYRUN app WAIT 0 0", "$User app has no permissions"),
        ("ACL SETUSER app %", "-ERR"),
        ("ACL SETUSER app %RWkey", "-ERR"),
    ];
    assert_replies(&mut client, &cases);
}

#[test]
fn the_last_value_of_a_repeated_option_of_client_kill_counts() {
    let (cluster, mut client) = one_node(&[]);
    let mut other = RespClient::to(&cluster.nodes[0].address);
    let id = other.ask(&["CLIENT", "ID"]).integer().unwrap();

    assert_eq!(ask(&mut client, &format!("CLIENT KILL ID {id} TYPE normal TYPE replica")), ":0");
    assert_eq!(
        ask(&mut client, &format!("CLIENT KILL ID 1 ID {id} TYPE replica TYPE normal")),
        ":1"
    );
    assert!(other.is_closed());
}

#[test]
fn a_pause_of_writes_lets_scripts_be_loaded_but_no_function() {
    let (cluster, mut client) = one_node(&[]);
    let mut writer = RespClient::to(&cluster.nodes[0].address);
    ask(&mut client, "CLIENT PAUSE 100000000 WRITE");
    send(&mut writer, "FUNCTION FLUSH");

    assert_replies(&mut client, &[("SCRIPT LOAD return(1)", "$"), ("SCRIPT FLUSH", "+OK")]);
    eventually("the write is held", || match info(&mut client, "blocked_clients") {
        1 => Ok(()),
        count => Err(format!("{count} clients are blocked")),
    });
}

#[test]
fn the_refusal_of_a_missing_policy_names_the_nearest_one() {
    let (cluster, mut client) = one_node(&[]);
    let reply = ask(&mut client, "CONFIG SET maxmemory-policy volatile-LRM");
    assert!(reply.contains("the nearest policy is volatile-lru"), "{reply}");

    let dir = cluster.dir.path().to_str().unwrap();
    let output = run("cached", &["--dir", dir, "--maxmemory-policy", "allkeys-lrm"], 2);
    assert!(output.contains("the nearest policy is allkeys-lru"), "{output}");
    let output = run("cached", &["--data-dir", dir, "--max-memory-policy", "allkeys-lrm"], 2);
    assert!(output.contains("a similar value exists: 'allkeys-lru'"), "{output}");
}

#[test]
fn info_counts_denials_until_its_counters_are_reset() {
    let (cluster, mut client) = one_node(&[]);
    ask(&mut client, "ACL SETUSER reader on >secret ~public:* +get +publish");
    let mut reader = RespClient::to(&cluster.nodes[0].address);
    assert_replies(
        &mut reader,
        &[("AUTH reader wrong", "-WRONGPASS"), ("AUTH reader secret", "+OK")],
    );
    for (line, count) in [("SET public:1 x", 2), ("GET private", 3), ("PUBLISH news x", 4)] {
        assert_replies(&mut reader, &vec![(line, "-NOPERM"); count]);
    }

    let names = ["auth", "cmd", "key", "channel"].map(|kind| format!("acl_access_denied_{kind}"));
    ask(&mut client, "ACL LOG RESET");
    assert_eq!(names.each_ref().map(|name| info(&mut client, name)), [1, 2, 3, 4]);
    ask(&mut client, "CONFIG RESETSTAT");
    assert_eq!(names.each_ref().map(|name| info(&mut client, name)), [0; 4]);
}

#[test]
fn info_counts_the_stored_and_the_evicted_scripts() {
    let (_cluster, mut client) = one_node(&[]);
    let library = "#!lua name=library\n\
                   redis.register_function('one', function() return 1 end)\n\
                   redis.register_function('two', function() return 2 end)";
    assert_eq!(client.ask(&["FUNCTION", "LOAD", library]).text(), "$library");
    for number in 0..503 {
        send(&mut client, &format!("EVAL return({number}) 0"));
    }
    for number in 0..503 {
        assert_eq!(client.receive().integer(), Some(number));
    }

    // Neither a script that becomes permanent nor a flush is an eviction.
    ask(&mut client, "SCRIPT LOAD return(3)");
    let names = [
        "number_of_cached_scripts",
        "evicted_scripts",
        "number_of_functions",
        "number_of_libraries",
    ];
    assert_eq!(names.map(|name| info(&mut client, name)), [500, 3, 2, 1]);
    ask(&mut client, "SCRIPT FLUSH");
    assert_eq!(names.map(|name| info(&mut client, name)), [0, 3, 2, 1]);
}

#[test]
fn an_empty_node_uses_memory_and_a_set_with_a_past_expiry_time_counts_as_expired() {
    let (_cluster, mut client) = one_node(&[]);
    assert!(info(&mut client, "used_memory") > 0);

    assert_replies(&mut client, &[("SET key v", "+OK"), ("SET key v PXAT 1", "+OK")]);
    assert_eq!(info(&mut client, "expired_keys"), 1);
}

#[test]
fn client_info_counts_the_traffic_of_its_connection() {
    let (_cluster, mut client) = one_node(&[]);
    assert_replies(&mut client, &[("PING", "+PONG"), ("SET key value", "+OK")]);

    let line = ask(&mut client, "CLIENT INFO");
    let sent = "*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$5\r\nvalue\r\n\
                *2\r\n$6\r\nCLIENT\r\n$4\r\nINFO\r\n";
    assert_eq!(field(&line, "tot-net-in="), sent.len() as u64);
    assert_eq!(field(&line, "tot-net-out="), "+PONG\r\n+OK\r\n".len() as u64);
    assert_eq!(field(&line, "tot-cmds="), 2);
}

#[test]
fn the_slow_log_shows_the_first_commands_of_a_transaction_without_secrets() {
    let (_cluster, mut client) = one_node(&[]);
    ask(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    ask(&mut client, "MULTI");
    let long = format!("SET long {}", "x".repeat(200));
    let first = ["SUNIONSTORE all a b", "AUTH default secret", "CONFIG GET secret", &long];
    for line in first.into_iter().chain(["INCR n"; 6]) {
        assert_eq!(ask(&mut client, line), "+QUEUED", "{line}");
    }
    ask(&mut client, "EXEC");

    let slow = ask(&mut client, "SLOWLOG GET 1");
    let expected = format!(
        "*[$EXEC $SUNIONSTORE all a b $AUTH (redacted) $CONFIG GET (redacted) \
         ${}... (81 more bytes) $INCR n $INCR n $INCR n $INCR n $... (2 more commands)]",
        &long[..128]
    );
    assert!(slow.contains(&expected), "{slow}");
}

#[test]
fn the_slow_log_has_a_blocking_pop_only_if_it_has_not_waited() {
    for threads in ["1", "2"] {
        let (cluster, mut client) = one_node(&["--io-threads", threads]);
        let mut worker = RespClient::to(&cluster.nodes[0].address);
        ask(&mut client, "CONFIG SET slowlog-log-slower-than 0");
        ask(&mut client, "RPUSH filled job");
        assert_eq!(ask(&mut worker, "BLPOP filled 0"), "*[$filled $job]");
        assert_eq!(ask(&mut worker, "BLPOP empty 0.01"), "*-1");

        send(&mut worker, "BLPOP late 0");
        wait_until_blocked(&mut client);
        ask(&mut client, "RPUSH late job");
        assert_eq!(worker.receive().text(), "*[$late $job]");

        let slow = ask(&mut client, "SLOWLOG GET -1");
        assert!(slow.contains("*[$BLPOP $filled $0]"), "{slow}");
        assert_eq!(slow.matches("BLPOP").count(), 1, "{slow}");
    }
}
