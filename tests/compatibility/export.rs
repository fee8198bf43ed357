//! Starts Redis and Valkey from the files of `cachecli export`, and compares their data with ours.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;

use serde_json::Value;

use crate::differential::{REDIS_8, Redis, Release, VALKEY_9, ask, elements, follower};
use crate::support::processes::{Cluster, cachecli_command, eventually};
use crate::support::resp_client::{Reply, RespClient};

pub const LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";

fn export(address: &str, file: &Path, flags: &[&str]) -> Output {
    let mut command = cachecli_command();
    command.args(["--addr", address, "export"]).arg(file).args(flags).output().unwrap()
}

/// Sends commands that are separated by semicolons, and that have to succeed.
pub fn run(client: &mut RespClient, lines: &str) {
    for line in lines.split(';') {
        let reply = ask(client, line);
        assert!(!matches!(reply, Reply::Line(b'-', _)), "{line:.80}: {reply:?}");
    }
}

fn sorted(reply: &Reply, group: usize) -> String {
    let mut all: Vec<_> = elements(reply).chunks(group).map(|it| format!("{it:?}")).collect();
    all.sort();
    all.concat()
}

/// Describes a stream without the fields of XINFO that depend on the server.
fn stream(reply: &Reply) -> String {
    let Reply::Many(_, all) = reply else { return reply.text() };
    let own = ["$radix-", "$idmp-", "$pids-", "$iids-", "$nacked-", "$active-time", "$seen-time"];
    let is_own = |it: &Reply| {
        matches!(it, Reply::Bulk(..)) && own.iter().any(|name| it.text().starts_with(name))
    };
    let shared = all.chunks(2).filter(|pair| !is_own(&pair[0]));
    format!("{:?}", shared.flatten().map(stream).collect::<Vec<_>>().join(" "))
}

/// Returns the expiry time and the value of every key, and the libraries.
pub fn contents(address: &str) -> BTreeMap<String, String> {
    let client = &mut RespClient::to(address);
    eventually("the file is loaded", || ask(client, "DBSIZE").integer().ok_or("no".to_owned()));
    let mut all =
        BTreeMap::from([("libraries".into(), ask(client, "FUNCTION LIST WITHCODE").text())]);
    for db in 0..16 {
        run(client, &format!("SELECT {db}"));
        for key in elements(&ask(client, "KEYS *")) {
            let key = &key.text()[1..];
            let mut get = |line: &str| ask(client, &line.replace('_', key));
            let value = match &get("TYPE _").text()[1..] {
                "string" => get("GET _").text(),
                "list" => get("LRANGE _ 0 -1").text(),
                "set" => sorted(&get("SMEMBERS _"), 1),
                "zset" => get("ZRANGE _ 0 -1 WITHSCORES").text(),
                "hash" => {
                    sorted(&get("HGETALL _"), 2) + &get("HPEXPIRETIME _ FIELDS 3 f1 f2 f3").text()
                }
                _ => stream(&get("XINFO STREAM _ FULL COUNT 0")),
            };
            all.insert(format!("{db} {key}"), format!("{:?} {value}", get("PEXPIRETIME _")));
        }
    }
    all
}

fn assert_loads(release: Release, file: &Path, expected: &BTreeMap<String, String>) {
    let (dir, name) = (file.parent().unwrap().to_str(), file.file_name().unwrap().to_str());
    let flags =
        ["--dir", dir.unwrap(), "--dbfilename", name.unwrap(), "--sanitize-dump-payload", "yes"];
    let Some(server) = Redis::with_flags(release, &flags) else { return };
    let found = contents(&server.address);
    assert!(found.keys().eq(expected.keys()), "{release:?} has other keys");
    for ((key, theirs), ours) in found.iter().zip(expected.values()) {
        assert!(theirs == ours, "{release:?}, {key}:\n{theirs:.1500}\n{ours:.1500}");
    }
}

pub fn numbered(count: usize, words: impl Fn(usize) -> String) -> String {
    (0..count).map(words).collect::<Vec<_>>().join(" ")
}

/// Writes a library, and small and large values of all types into three databases.
pub fn fill(client: &mut RespClient) {
    assert_eq!(client.ask(&["FUNCTION", "LOAD", LIBRARY]).text(), "$lib");
    client.ask(&["SCRIPT", "LOAD", "return 1"]);
    for (db, count) in [(0, 3), (1, 5000), (15, 200)] {
        let members = numbered(count, |i| format!("m{i} {i}"));
        let fields = numbered(count, |i| format!("f{i} {i}"));
        let scores = numbered(count, |i| format!("{i}.5 m{i}"));
        run(
            client,
            &format!("SELECT {db}; MSET {}", numbered(count.min(700), |i| format!("k{i} {i}"))),
        );
        run(client, &format!("RPUSH list {members}; SADD set {members}; HSET hash {fields}"));
        run(client, &format!("ZADD zset -inf low {scores}; PFADD hll {members}"));
        run(client, &format!("SETBIT bits {} 1; SETBIT bits 9 1", count * 4000));
        run(client, &format!("SET text {} EX 5000; EXPIRE list 7000", "x".repeat(count * 50)));
        for i in 1..=count.min(250) {
            run(client, &format!("XADD stream {i}-{i} a {i} f{} value", i % 3));
        }
        run(client, "XGROUP CREATE stream g 0; XGROUP CREATE stream late $; GEOADD geo 13 52 here");
        run(client, "XREADGROUP GROUP g ann COUNT 2 STREAMS stream >; XACK stream g 1-1");
        run(client, "XREADGROUP GROUP g bob COUNT 150 STREAMS stream >; XDEL stream 3-3");
        run(client, "XGROUP CREATECONSUMER stream g idle; XGROUP CREATE empty g $ MKSTREAM");
        run(client, "SET gone 1 PX 1; HSET fading f1 1 f2 2; HPEXPIRE fading 1 FIELDS 1 f1");
    }
    std::thread::sleep(std::time::Duration::from_millis(10));
    run(client, "SET last 1");
}

#[test]
fn both_servers_load_all_types_from_a_follower() {
    let (cluster, address) = follower();
    fill(&mut RespClient::to(&address));
    let (file, expected) = (cluster.dir.path().join("all.rdb"), contents(&address));
    let output = export(&address, &file, &["--output", "json"]);
    assert!(output.status.success(), "{output:?}");
    let (counts, bytes) =
        (serde_json::from_slice::<Value>(&output.stdout).unwrap(), fs::read(&file).unwrap());
    assert_eq!(
        [&counts["keys"], &counts["libraries"], &counts["bytes"]],
        [expected.len() - 1, 1, bytes.len()]
    );
    assert!(bytes.starts_with(b"REDIS0010"));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_loads(REDIS_8, &file, &expected);
    assert_loads(VALKEY_9, &file, &expected);
}

#[test]
fn expiry_times_of_fields_need_the_name_of_a_server() {
    let cluster = Cluster::one(&[]);
    let (address, dir) = (&cluster.nodes[0].address, tempfile::tempdir().unwrap());
    let (client, file) = (&mut RespClient::to(address), dir.path().join("timed.rdb"));
    for (key, count) in [("timed-small", 3), ("timed-large", 3000)] {
        run(
            client,
            &format!("SELECT 2; HSET {key} {}", numbered(count, |i| format!("f{} v", i + 1))),
        );
        run(client, &format!("HEXPIRE {key} 9000 FIELDS 1 f1; HEXPIRE {key} 5000 FIELDS 1 f3"));
    }
    let refused = export(address, &file, &[]);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(4));
    assert!(
        ["\"timed-", "database 2", "--for redis"].iter().all(|it| error.contains(it)),
        "{error}"
    );
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    for (release, magic) in [(REDIS_8, b"REDIS0012"), (VALKEY_9, b"VALKEY080")] {
        assert!(export(address, &file, &["--for", release.0]).status.success());
        assert!(!export(address, &file, &[]).status.success());
        assert!(fs::read(&file).unwrap().starts_with(magic), "a failure keeps the earlier file");
        assert_loads(release, &file, &contents(address));
    }
}

#[test]
fn an_export_goes_to_standard_output() {
    let cluster = Cluster::one(&[]);
    let (address, file) = (&cluster.nodes[0].address, cluster.dir.path().join("piped.rdb"));
    run(&mut RespClient::to(address), "SET a 1; SET b 2 EX 5000");
    let output = export(address, Path::new("-"), &["--output", "table"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("complete: 2 keys"), "{output:?}");
    fs::write(&file, output.stdout).unwrap();
    assert_loads(REDIS_8, &file, &contents(address));
}
