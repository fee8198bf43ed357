//! Imports the data of real servers and of their files, and compares the result with the source.

mod addresses;
mod backlogs;
mod choices;
mod clocks;
mod counts;
mod doubles;
mod following;
mod late_steps;
mod lost_tools;
mod repetitions;
mod sources;
mod versions;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use raftcache::request::call::rdb::{Converter, Product};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::differential::values::{exact, pipeline};
use crate::differential::{REDIS_8, Redis, Release, VALKEY_9, ask, follower};
use crate::export::{LIBRARY, contents, fill, numbered, run};
use crate::support::processes::{self, Cluster, cachecli_command, eventually, send_signal};
use crate::support::resp_client::RespClient;

/// A running `cachecli import`, whose output goes to a file.
struct Import(Child, tempfile::NamedTempFile);

impl Import {
    fn start(address: &str, words: &[&str], stdin: impl Into<Stdio>) -> Self {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = cachecli_command();
        command.args(["--addr", address, "import"]).args(words).stdin(stdin);
        let output = || log.as_file().try_clone().unwrap();
        Self(command.stdout(output()).stderr(output()).spawn().unwrap(), log)
    }

    fn follow(address: &str, source: &Redis) -> Self {
        import(address, &[&url(source), "--follow"]).after("can be switched")
    }

    /// Waits until the import has printed a text.
    #[track_caller]
    fn after(self, text: &str) -> Self {
        eventually(text, || if self.log().contains(text) { Ok(()) } else { Err(self.log()) });
        self
    }

    fn log(&self) -> String {
        fs::read_to_string(self.1.path()).unwrap()
    }

    fn signal(&self, name: &str) {
        send_signal(self.0.id(), name);
    }

    #[track_caller]
    fn ends(mut self, code: i32, texts: &[&str]) -> String {
        let status =
            eventually("the import exits", || self.0.try_wait().unwrap().ok_or(self.log()));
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
        Redis::with_flags(release, &[flags, &["--repl-diskless-sync-delay", "0"]].concat())?;
    let client = RespClient::to(&server.address);
    Some((server, client))
}

fn url(server: &Redis) -> String {
    format!("redis://{}", server.address)
}

/// Makes a server the replica of another, and waits until it has the data.
fn replicate(replica: &mut RespClient, master: &Redis) {
    run(replica, &format!("REPLICAOF {}", master.address.replace(':', " ")));
    wait_for(replica, "INFO replication", "master_link_status:up");
}

/// Repeats a command until its reply has a text.
fn wait_for(client: &mut RespClient, line: &str, text: &str) {
    eventually(text, || {
        let reply = ask(client, line).text();
        if reply.contains(text) { Ok(()) } else { Err(reply) }
    });
}

/// Starts a node, and returns its address and a client too.
fn node(flags: &[&str]) -> (Cluster, String, RespClient) {
    let cluster = Cluster::one(flags);
    let address = cluster.nodes[0].address.clone();
    let client = RespClient::to(&address);
    (cluster, address, client)
}

/// Starts two shards of one node each.
fn two_shards() -> Cluster {
    let mut cluster = Cluster::one(&[]);
    cluster.add();
    cluster.nodes[1].flags.push("--shard=b".to_owned());
    cluster.nodes[1].start();
    cluster.nodes[1].wait_warning("shards add");

    let first = &cluster.nodes[0].address;
    let second = &cluster.nodes[1].address;
    processes::run("cachecli", &["--addr", first, "shards", "add", "--yes", second], 0);
    cluster
}

fn save(client: &mut RespClient) -> PathBuf {
    run(client, "SAVE");
    let folder = ask(client, "CONFIG GET dir").text();
    Path::new(folder.trim_start_matches("*[$dir $").trim_end_matches(']')).join("dump.rdb")
}

/// Waits until a key that is about to expire no longer makes a difference.
fn assert_same(ours: &str, theirs: &Redis) {
    assert_same_by(contents, ours, theirs);
}

fn assert_same_by(read: impl Fn(&str) -> BTreeMap<String, String>, ours: &str, theirs: &Redis) {
    eventually("the data is the same", || {
        let [mut ours, mut theirs] = [ours, &theirs.address].map(&read);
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
    run(client, "XDEL stream 3-1");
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
        let mut gzip =
            flate2::write::GzEncoder::new(File::create(&packed).unwrap(), Default::default());
        std::io::copy(&mut File::open(&file).unwrap(), &mut gzip).unwrap();
        gzip.finish().unwrap();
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
    run(&mut client, "EXPIRE list 5000; ACL SETUSER app -function");
    import(ours, &[source, "--replace", "--match", "list"]).ends(0, &["1 keys"]);
    run(&mut client, "ACL SETUSER app +function");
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
    let read = |bytes: &[u8]| {
        Converter { product: Product::Additions, selects: &|_| true, take: &mut |_| Ok(()) }
            .file(bytes)
    };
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

    // Neither another import nor a backup makes these keys look complete.
    fs::write(&file, &intact).unwrap();
    import(ours, &[file.to_str().unwrap(), "--match", "other"]).ends(4, &["--replace"]);
    let backup = cluster.dir.path().join("backup");
    let mut command = cachecli_command();
    assert!(
        command.args(["--addr", ours, "backup"]).arg(&backup).output().unwrap().status.success()
    );
    import(ours, &[backup.to_str().unwrap(), "--replace"]).ends(4, &["taken during an import"]);
    cluster.nodes[0].wait_warning("an import is unfinished");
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
    let mut cluster = two_shards();
    let ([first, second], dir) =
        (&[0, 1].map(|it| cluster.nodes[it].address.clone()), cluster.dir.path().to_owned());
    let cli = |line: String| {
        let mut command = cachecli_command();
        let output = command.current_dir(&dir).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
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
