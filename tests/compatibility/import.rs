//! Imports the data of real servers and of their files, and compares the result with the source.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use raftcache::request::call::rdb::Converter;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::differential::values::{draw, exact, pipeline};
use crate::differential::{REDIS_8, Redis, Release, VALKEY_9, ask, follower};
use crate::export::{LIBRARY, contents, fill, numbered, run};
use crate::support::processes::{Cluster, eventually};
use crate::support::resp_client::RespClient;
use crate::templates;

/// A running `cachecli import`, whose output goes to a file.
struct Import(Child, tempfile::NamedTempFile);

impl Import {
    fn start(address: &str, words: &[&str], stdin: impl Into<Stdio>) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_cachecli"));
        command.env_clear().args(["--addr", address, "import"]).args(words).stdin(stdin);
        let output = || log.as_file().try_clone().unwrap();
        Self(command.stdout(output()).stderr(output()).spawn().unwrap(), log)
    }

    fn follow(address: &str, source: &Redis) -> Self {
        let import = Self::start(address, &[&url(source), "--follow"], Stdio::null());
        eventually("the import has caught up", || {
            if import.log().contains("can be switched") { Ok(()) } else { Err(import.log()) }
        });
        import
    }

    fn log(&self) -> String {
        fs::read_to_string(self.1.path()).unwrap()
    }

    fn signal(&self, name: &str) {
        assert!(
            Command::new("kill").args([name, &self.0.id().to_string()]).status().unwrap().success()
        );
    }

    #[track_caller]
    fn ends(mut self, code: i32, texts: &[&str]) -> String {
        let status = eventually("the import ends", || self.0.try_wait().unwrap().ok_or(self.log()));
        let log = self.log();
        assert!(
            status.code() == Some(code) && texts.iter().all(|it| log.contains(it)),
            "{status}: {log}"
        );
        log
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

fn import(address: &str, words: &[&str]) -> Import {
    Import::start(address, words, Stdio::null())
}

fn server(release: Release, flags: &[&str]) -> Option<(Redis, RespClient)> {
    let server =
        Redis::with_flags(release, &[&["--repl-diskless-sync-delay", "0"], flags].concat())?;
    let client = RespClient::to(&server.address);
    Some((server, client))
}

fn url(server: &Redis) -> String {
    format!("redis://{}", server.address)
}

fn save(client: &mut RespClient) -> PathBuf {
    run(client, "SAVE");
    let folder = ask(client, "CONFIG GET dir").text();
    Path::new(folder.trim_start_matches("*[$dir $").trim_end_matches(']')).join("dump.rdb")
}

/// Waits until a key that is about to expire no longer makes a difference.
fn assert_same(ours: &str, theirs: &Redis) {
    eventually("the data is the same", || {
        let [mut ours, mut theirs] = [ours, &theirs.address].map(contents);
        // The cached count in the string of a HyperLogLog differs.
        for all in [&mut ours, &mut theirs] {
            all.retain(|key, _| !key.contains("hll:"));
        }
        let key = ours.keys().chain(theirs.keys()).find(|&key| ours.get(key) != theirs.get(key));
        let show = |value: Option<&String>| format!("{:.1500}", value.map_or("", |it| it));
        key.map_or(Ok(()), |key| {
            Err(format!("{key}:\n{}\n{}", show(ours.get(key)), show(theirs.get(key))))
        })
    });
}

/// Adds collections that are too large for one RESTORE.
fn fill_large(client: &mut RespClient) {
    let long = |i| format!("{i}-{:x}", (i as u128 + 1).wrapping_mul(u128::MAX / 1_000_003));
    let pairs = numbered(9000, |i| format!("{i}.25 {}", long(i)));
    run(
        client,
        &format!("SELECT 2; RPUSH list {pairs}; SADD set {pairs}; ZADD zset inf top {pairs}"),
    );
    run(
        client,
        &format!("HSET hash f1 a f2 b {pairs}; HEXPIRE hash 9000 FIELDS 1 f1; EXPIRE set 9000"),
    );
    let entries = (1..=12_000).map(|i| exact(&format!("XADD stream {i}-1 a {}", long(i))));
    pipeline(client, &entries.collect::<Vec<_>>());
    run(
        client,
        "XDEL stream 9000-1; XGROUP CREATE stream g 0; XGROUP CREATECONSUMER stream g idle",
    );
    run(client, "XREADGROUP GROUP g ann COUNT 5 STREAMS stream >; XCLAIM stream g bob 0 2-1");
}

#[test]
fn all_types_arrive_from_servers_and_files() {
    let (cluster, ours) = follower();
    let clear = || run(&mut RespClient::to(&ours), "FLUSHALL; FUNCTION FLUSH");
    for (release, diskless) in [(REDIS_8, "yes"), (VALKEY_9, "no")] {
        let Some((theirs, mut client)) = server(release, &["--repl-diskless-sync", diskless])
        else {
            return;
        };
        fill(&mut client);
        fill_large(&mut client);
        run(&mut client, "HSETEX timed EX 9000 FIELDS 1 f1 v");
        clear();
        import(&ours, &[&url(&theirs)]).ends(0, &["keys, 1 libraries", "; 0 left out"]);
        assert_same(&ours, &theirs);

        let file = save(&mut client);
        let packed = cluster.dir.path().join("dump.rdb.gz");
        Command::new("gzip")
            .arg("-c")
            .arg(&file)
            .stdout(File::create(&packed).unwrap())
            .status()
            .unwrap();
        import(&ours, &[packed.to_str().unwrap(), "--replace"]).ends(0, &[]);
        assert_same(&ours, &theirs);
        clear();
        Import::start(&ours, &["-"], File::open(file).unwrap()).ends(0, &[]);
        assert_same(&ours, &theirs);
    }
    assert!(cluster.statuses().iter().all(|(_, it)| !it.warnings.concat().contains("import")));
}

#[test]
fn a_server_that_refuses_replicas_is_scanned_and_its_password_is_never_shown() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster = Cluster::one(&[]);
    let ours = &cluster.nodes[0].address;
    client.ask(&["FUNCTION", "LOAD", LIBRARY]);
    run(&mut client, &format!("MSET {}", numbered(2500, |i| format!("k{i} {i}"))));
    run(&mut client, "SELECT 7; RPUSH list a b; ACL SETUSER app on >se@cret ~* +@all -sync -psync");
    let log =
        import(ours, &[&format!("redis://app:wrong@{}", theirs.address)]).ends(3, &["WRONGPASS"]);
    assert!(!log.contains("wrong@"), "{log}");
    let source = &format!("redis://app:se%40cret@{}", theirs.address);
    import(ours, &[source]).ends(0, &["key by key", "2501 keys, 1 libraries"]);
    assert_same(ours, &theirs);
    run(&mut client, "EXPIRE list 5000");
    import(ours, &[source, "--replace"]).ends(0, &[]);
    let ours = &mut RespClient::to(ours);
    run(ours, "SELECT 7");
    assert!((4000..=5001).contains(&ask(ours, "TTL list").integer().unwrap()));
}

#[test]
fn what_is_left_out_is_named_and_existing_keys_stay() {
    let Some((theirs, mut client)) = server(REDIS_8, &["--databases", "20"]) else { return };
    let cluster = Cluster::one(&[]);
    let ours = &mut RespClient::to(&cluster.nodes[0].address);
    fill_large(&mut client);
    run(
        &mut client,
        "SET text new; SADD small new; SETRANGE huge 17000000 x; ARSET array 5 a 7 1.5",
    );
    run(&mut client, "VADD vectors VALUES 2 1 2 a; SELECT 17; SET far 1; SELECT 2");
    assert_eq!(client.ask(&["RPUSH", "wide", "a", &"x".repeat(17 << 20), "b"]).integer(), Some(3));
    run(ours, "SELECT 2; MSET text old small old list old");
    let names = ["text", "small", "list", "huge", "array", "vectors", "far", "wide"]
        .map(|it| format!("\"{it}\""));
    let texts: Vec<_> =
        names.iter().map(String::as_str).chain(["imported 4 keys", "8 left out"]).collect();
    import(&cluster.nodes[0].address, &[&url(&theirs)]).ends(4, &texts);
    assert_eq!(ask(ours, "MGET text small list").text(), "*[$old $old $old]");
    assert_eq!(ask(ours, "DBSIZE").integer(), Some(7));
}

#[test]
fn a_damaged_file_writes_nothing_and_a_damaged_stream_says_what_it_wrote() {
    let Some((_theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster = Cluster::one(&[]);
    let (ours, file) = (&cluster.nodes[0].address, cluster.dir.path().join("damaged.rdb"));
    run(
        &mut client,
        "SET a 1 EX 900; RPUSH l a 1; SADD s 1; ZADD z 1 a; HSETEX h EX 900 FIELDS 1 a b",
    );
    run(
        &mut client,
        "XADD x 1 a b; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; ARSET r 1 a",
    );
    let intact = fs::read(save(&mut client)).unwrap();
    let read = |bytes: &[u8]| Converter { replaces: false, take: &mut |_| Ok(()) }.file(bytes);
    assert_eq!(read(&intact), Ok(()));
    let rng = &mut SmallRng::seed_from_u64(1);
    for at in (9..intact.len()).flat_map(|at| [at; 8]) {
        let mut bytes = intact.clone();
        bytes[at] ^= rng.random_range(1..=255);
        assert!(read(&bytes).is_err() && read(&intact[..at]).is_err(), "byte {at}");
    }
    let cut = intact.len() - 3;
    fs::write(&file, &intact[..cut]).unwrap();
    import(ours, &[file.to_str().unwrap()])
        .ends(1, &[&format!("at byte {cut}"), "nothing was written"]);
    assert_eq!(ask(&mut RespClient::to(ours), "DBSIZE").integer(), Some(0));
    Import::start(ours, &["-"], File::open(&file).unwrap()).ends(1, &["6 keys"]);
    cluster.nodes[0].wait_warning("an import is unfinished");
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
    run(&mut other, &format!("REPLICAOF {}", theirs.address.replace(':', " ")));
    eventually("the replica follows", || {
        let info = ask(&mut other, "INFO replication").text();
        if info.contains("master_link_status:up") { Ok(()) } else { Err(info) }
    });
    let mut import = Import::follow(&cluster.nodes[0].address, &theirs);
    let rng = &mut SmallRng::seed_from_u64(1);
    for round in 0..60 {
        let mut commands: Vec<_> = (0..100).map(|_| draw(&templates::ALL, rng, 0.0)).collect();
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
    assert_same(&cluster.nodes[0].address, &replica);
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
    // The tool stands still, so it sees each renewal long after the deadline before it.
    import.signal("-STOP");
    run(
        &mut client,
        "MULTI; SET renewed v PX 1000; HSETEX h PX 1000 FIELDS 1 f1 v; SET lapsed v PX 1; EXEC",
    );
    run(&mut client, "PEXPIRE renewed 900000; HPERSIST h FIELDS 1 f1");
    run(ours, "SET own v PX 1200");
    eventually("the deadlines have passed", || {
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
    import.ends(0, &[]);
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
fn an_import_that_does_not_fit_evicts_nothing_and_lets_eviction_go_on() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let cluster =
        Cluster::one(&["--max-memory-policy", "allkeys-lru", "--max-memory-bytes", "1mb"]);
    let (address, large) = (&cluster.nodes[0].address, "x".repeat(300_000));
    let write = |to: &mut _| (0..9).for_each(|i| run(to, &format!("SET {i} {large}")));
    write(&mut client);
    let ours = &mut RespClient::to(address);
    run(ours, "SET own 1");
    import(address, &[&url(&theirs)]).ends(4, &["OOM"]);
    assert_eq!(ask(ours, "EXISTS own").integer(), Some(1));
    write(ours);
}

#[test]
fn two_shards_take_an_import_follow_a_server_and_are_exported() {
    let Some((theirs, mut client)) = server(REDIS_8, &[]) else { return };
    let mut cluster = Cluster::one(&[]);
    cluster.add();
    cluster.nodes[1].flags.push("--shard=b".to_owned());
    cluster.nodes[1].start();
    cluster.nodes[1].wait_warning("shards add");
    let ([first, second], dir) =
        (&[0, 1].map(|it| cluster.nodes[it].address.clone()), cluster.dir.path().to_owned());
    let cli = |line: String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cachecli"));
        let output = command.env_clear().current_dir(&dir).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    cli(format!("--addr {first} shards add --yes {second}"));
    fill_large(&mut client);
    run(&mut client, "HPERSIST hash FIELDS 1 f1");
    for key in ["list", "set", "zset", "hash", "stream"] {
        run(&mut client, &format!("COPY {key} {{a}}{key} DB 0; DEL {key}"));
    }
    fill(&mut client);
    import(second, &[&url(&theirs)]).ends(0, &["1 libraries", "; 0 left out"]);
    assert_same(first, &theirs);

    cli(format!("--addr {second} export dump.rdb"));
    assert_same(first, &server(REDIS_8, &["--dir", dir.to_str().unwrap()]).unwrap().0);

    run(&mut RespClient::to(first), "FLUSHALL; FUNCTION FLUSH");
    let mut running = Import::follow(first, &theirs);
    run(&mut client, "SELECT 0; FLUSHDB");
    for round in 0..30 {
        run(&mut client, "MULTI; INCR a; INCR b; EXEC; MSET {a}1 x {b}1 y {a}2 z; DEL {a}1 {b}1");
        if round == 10 {
            cluster.nodes[1].restart();
        } else if round == 20 {
            assert_same(first, &theirs);
            drop(running);
            running = Import::follow(second, &theirs);
        }
    }
    assert_same(second, &theirs);
    run(&mut client, "RENAME a b");
    running.ends(4, &["CROSSSLOT"]);
    import(first, &["--finish"]).ends(0, &[]);
    assert!(cluster.statuses().iter().all(|(_, it)| !it.warnings.concat().contains("import")));
}
