//! `import --follow`, and the cut-over at its end.

use std::collections::BTreeMap;

use rand::{SeedableRng, rngs::SmallRng};

use super::{Import, assert_same, assert_same_by, import, node, replicate, server, url, wait_for};
use crate::differential::values::{exact, pipeline, random_command};
use crate::differential::{REDIS_8, VALKEY_9, ask, follower};
use crate::export::{LIBRARY, contents, fill, numbered, run};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;
use crate::templates;

/// As in Redis, XCLAIM doesn't accept a delivery time in the future. After a failover, the
/// cluster's time can be a few milliseconds behind that of the source.
fn without_delivery_times(address: &str) -> BTreeMap<String, String> {
    let mut all = contents(address);
    for value in all.values_mut() {
        if let Some((stream, groups)) = value.split_once("$groups") {
            let is_time = |word: &&str| word.starts_with(':') && word.len() == 14;
            *value = String::from_iter(
                [stream].into_iter().chain(groups.split(' ').filter(|it| !is_time(it))),
            );
        }
    }
    all
}

#[test]
fn following_doubles_and_loses_nothing_when_leaders_links_and_the_tool_die() {
    let Some((theirs, mut client)) = server(REDIS_8, &["--repl-backlog-size", "64mb"]) else {
        return;
    };
    let mut cluster = Cluster::of(3, &[]);
    fill(&mut client);
    run(&mut client, "SELECT 3");
    // Redis doesn't replicate a consumer that XCLAIM gave nothing, so its own replica is the model.
    let (replica, mut other) = server(REDIS_8, &[]).unwrap();
    replicate(&mut other, &theirs);
    let mut import = Import::follow(&cluster.nodes[0].address, &theirs);
    let rng = &mut SmallRng::seed_from_u64(1);
    for round in 0..60 {
        let mut commands: Vec<_> =
            (0..100).map(|_| random_command(&templates::ALL, rng, 0.0)).collect();
        commands.extend(["MULTI", "INCR left", "RPUSH log x", "INCR right", "EXEC"].map(exact));
        pipeline(&mut client, &commands);
        match round % 20 {
            5 => {
                let leader = cluster.wait_leader();
                cluster.nodes[leader].kill9();
                cluster.nodes[leader].start();
                cluster.wait_serving(leader);
            }
            10 => run(&mut client, "CLIENT KILL TYPE replica"),
            15 => {
                drop(import);
                import = Import::follow(&cluster.nodes[0].address, &theirs);
            }
            _ => {
                let pair =
                    cluster.user().ask(async |it| it.run_call(3, &["MGET", "left", "right"]).await);
                assert!(
                    pair.iter().all(|it| it.elements().next() == it.elements().last()),
                    "{pair:?}"
                );
            }
        }
    }
    client.ask(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace('7', "8")]);
    run(&mut client, "EVAL redis.call('incr','left')redis.call('incr','right') 0");
    import.signal("-INT");
    import.ends(0, &["0 left out"]);
    assert_same_by(without_delivery_times, &cluster.nodes[0].address, &replica);
    let ours = &mut RespClient::to(&cluster.nodes[0].address);
    run(ours, "SELECT 3");
    assert_eq!(ask(ours, "MGET left right").text(), "*[$61 $61]");
}

#[test]
fn followed_keys_neither_expire_nor_are_evicted_before_the_switch() {
    let Some((theirs, mut client)) = server(VALKEY_9, &[]) else { return };
    let cluster = Cluster::one(&["--max-memory-policy", "allkeys-lru"]);
    let (address, ours) =
        (&cluster.nodes[0].address, &mut RespClient::to(&cluster.nodes[0].address));
    let import = Import::follow(address, &theirs);
    cluster.nodes[0].wait_warning("no key expires");
    // The tool is suspended, so it sees each renewal long after the previous expiry time.
    import.signal("-STOP");
    // In one pipeline, the renewals come in time however slow this test is.
    let pipeline = "MULTI\r\nSET renewed v PX 1000\r\nHSETEX h PX 1000 FIELDS 1 f1 v\r\n\
                    SET lapsed v PX 1\r\nEXEC\r\nPEXPIRE renewed 900000\r\nHPERSIST h FIELDS 1 f1\r\n";
    client.send(pipeline.as_bytes());
    let replies = Vec::from_iter(pipeline.lines().map(|_| client.receive().text()));
    assert_eq!(replies[4..], ["*[+OK :1 +OK]", ":1", "*[:1]"]);
    run(ours, "SET own v PX 1200");
    eventually("the expiry times have passed", || {
        (ask(ours, "PTTL own").integer() == Some(0)).then_some(()).ok_or(String::new())
    });
    run(ours, "SET tick 1; DEL tick");
    import.signal("-CONT");
    eventually("the field has arrived", || {
        (ask(ours, "HTTL h FIELDS 1 f1").text() == "*[:-1]").then_some(()).ok_or(String::new())
    });
    run(ours, "CONFIG SET maxmemory 1mb");
    let large = "x".repeat(600_000);
    run(ours, &format!("SET first {large}"));
    assert!(ours.ask(&["SET", "second", &large]).text().starts_with("-OOM"));
    run(ours, "DEL first");
    import.signal("-INT");
    import.ends(4, &["other clients have written here 5 times"]);
    assert_eq!(ask(ours, "EXISTS renewed h").integer(), Some(2));
    assert_same(address, &theirs);
}

#[test]
fn following_needs_an_empty_cluster_and_ends_at_a_failure_or_a_lost_backlog() {
    let Some((theirs, mut client)) = server(REDIS_8, &["--repl-backlog-size", "16kb"]) else {
        return;
    };
    let cluster = Cluster::one(&[]);
    let (address, ours) =
        (&cluster.nodes[0].address, &mut RespClient::to(&cluster.nodes[0].address));
    let follow = || import(address, &[&url(&theirs), "--follow"]);
    run(ours, "SET k v");
    follow().ends(4, &["without keys"]);
    run(ours, "DEL k");
    let running = Import::follow(address, &theirs);
    run(ours, "SET k v");
    run(&mut client, "LPUSH k a");
    running.ends(4, &["WRONGTYPE", "the data differs"]);
    follow().ends(4, &["--finish"]);
    import(address, &["--finish"]).ends(0, &[]);
    run(ours, "FLUSHALL");

    drop(Import::follow(address, &theirs));
    run(&mut client, "CLIENT KILL TYPE replica");
    (0..300).for_each(|_| run(&mut client, &format!("SET k {}", "x".repeat(10_000))));
    follow().ends(4, &["repl-backlog-size"]);
}

#[test]
fn following_takes_costly_and_rewritten_commands_and_notices_a_flush() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster = Cluster::one(&[]);
    let address = &cluster.nodes[0].address;
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    let running = Import::follow(address, &theirs);
    running.signal("-STOP");
    run(&mut client, &["SET tmp value; RENAME tmp k"; 40].join(";"));
    run(&mut client, &["XADD jobs IDMP p one * a 1; XADD jobs IDMPAUTO p * a 2"; 2].join(";"));
    run(&mut client, &["XADD jobs IDMP p two MAXLEN ~ 1000 * a 3"; 2].join(";"));
    run(&mut client, "XCFGSET jobs IDMP-MAXSIZE 5; XGROUP CREATE jobs g 0");
    run(&mut client, "XADD s MAXLEN ~ 9 LIMIT 5 1 limit 1; MULTI; FUNCTION DELETE lib");
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    run(&mut client, "EXEC; SET last 1");
    running.signal("-CONT");
    assert_same(address, &theirs);
    drop(running);
    run(&mut RespClient::to(address), "FLUSHALL");
    import(address, &[&url(&theirs), "--follow"]).ends(4, &["--finish"]);
}

#[test]
fn a_worker_that_is_moved_early_takes_no_job_even_if_the_tool_and_the_leader_die() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (mut cluster, address) = follower();
    run(&mut client, "RPUSH jobs a b c; XADD events 1 f v; XGROUP CREATE events g 0");
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    let follow = |flags: &[&str]| {
        import(&address, &[&[&url(&theirs)[..], "--follow"], flags].concat())
            .after("can be switched")
    };
    drop(follow(&["--read-only"]));
    let leader = cluster.wait_leader();
    cluster.nodes[leader].restart();
    cluster.wait_serving(leader);
    cluster.nodes[cluster.wait_leader()].wait_warning("clients can't write");

    // The import stays read-only, although it is continued without the flag.
    let (running, ours) = (follow(&[]), &mut RespClient::to(&address));
    run(ours, "MULTI; LLEN jobs; INCR n");
    for line in [
        "EXEC",
        "SET k v",
        "MSET a 1 b 2",
        "BLPOP jobs 1",
        "XREADGROUP GROUP g c STREAMS events >",
        "EVAL return(redis.call('lpop','jobs')) 0",
        "FLUSHALL",
        "FUNCTION FLUSH",
        "FUNCTION DELETE lib",
        "FUNCTION RESTORE payload",
    ] {
        assert!(ask(ours, line).text().contains("READONLY"), "{line}");
    }
    assert!(ours.ask(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]).text().contains("READONLY"));
    assert!(cluster.user().set("k", "v").unwrap_err().to_string().contains("READONLY"));
    run(ours, "LLEN jobs; EVAL return(redis.call('llen','jobs')) 0; PUBLISH news text");
    run(&mut client, "LPOP jobs; FUNCTION DELETE lib");
    client.ask(&["FUNCTION", "LOAD", &LIBRARY.replace('7', "8")]);
    running.signal("-INT");
    running.ends(0, &[]);
    assert_same(&address, &theirs);
    assert_eq!(ask(ours, "LPOP jobs").text(), "$b");
}

#[test]
fn a_write_to_the_cluster_is_reported_at_once_and_spoils_the_import() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    run(&mut client, "RPUSH jobs a b c");
    let running = Import::follow(&address, &theirs);
    run(&mut ours, "LPOP jobs");
    let running = running.after("another client has written");
    running.signal("-INT");
    running.ends(4, &["other clients have written here 1 times"]);
    import(&address, &[&url(&theirs), "--verify"]).ends(1, &["\"jobs\"", "its value differs"]);
}

#[test]
fn an_import_does_not_end_while_keys_are_written_but_ignores_expiry_and_messages() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    // For a minute, a key and a field expire every 200 ms.
    for i in 1..300 {
        run(&mut client, &format!("SET k{i} v PX {0}; HSETEX h PX {0} FIELDS 1 f{i} v", 200 * i));
    }
    run(&mut client, &format!("MSET {}", numbered(5000, |i| format!("lasting{i} v"))));
    for (line, name) in [("INCR n#", "(INCR)"), ("DEL lasting#", "(DEL)")] {
        let (running, mut count) = (Import::follow(&address, &theirs), 0);
        running.signal("-INT");
        eventually("the writer is noticed", || {
            count += 1;
            run(&mut client, &line.replace('#', &count.to_string()));
            if running.log().contains(name) { Ok(()) } else { Err(running.log()) }
        });
        running.signal("-INT");
        running.ends(4, &["the source is still written"]);
    }
    let mut running = Import::follow(&address, &theirs);
    running.signal("-INT");
    eventually("the import exits", || {
        run(&mut client, "PUBLISH news text");
        running.0.try_wait().unwrap().ok_or(running.log())
    });
    running.ends(0, &[]);
    assert_eq!(
        ask(&mut ours, "EXISTS k299").integer(),
        Some(1),
        "it has waited for the last expiry"
    );
}

#[test]
fn one_database_is_followed_until_a_command_crosses_it() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    run(&mut client, "SET other 1; SELECT 2; SET early 1");
    import(&address, &[&url(&theirs), "--follow", "--match", "k*"]).ends(2, &["--match"]);
    let running = import(&address, &[&url(&theirs), "--follow", "--source-db", "2", "--db", "5"]);
    drop(running.after("can be switched"));
    import(&address, &[&url(&theirs), "--follow"]).ends(4, &["give --source-db 2 --db 5"]);
    let running = import(&address, &[&format!("{}/2", url(&theirs)), "--follow", "--db", "5"]);
    let running = running.after("can be switched");
    run(&mut client, "SELECT 0; SET late 1; MOVE late 1; SELECT 2; COPY early copy DB 2");
    run(&mut ours, "SELECT 5");
    wait_for(&mut ours, "EXISTS early copy", ":2");
    run(&mut client, "MOVE early 0");
    running.ends(4, &["MOVE between database 2 and another"]);
    let keyspace = ask(&mut ours, "INFO keyspace").text();
    assert!(
        keyspace.matches("keys=").count() == 1 && keyspace.contains("db5:keys=2"),
        "{keyspace}"
    );
}

#[test]
fn a_second_database_ends_an_import_whose_database_was_not_named() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, _) = node(&[]);
    let running =
        import(&address, &[&url(&theirs), "--follow", "--db", "5"]).after("can be switched");
    run(&mut client, "SELECT 3; SET k v");
    running.ends(4, &["a second database"]);
}

#[test]
fn functions_that_another_client_has_changed_spoil_the_import() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let (_cluster, address, mut ours) = node(&[]);
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    let running = Import::follow(&address, &theirs);
    run(&mut ours, "FUNCTION FLUSH");
    running.signal("-INT");
    running.ends(4, &["other clients have written here 1 times"]);
}
