//! Going back in time with `cached history`, `cached rewind` and `cachecli import`.

use std::fs::{self, File};
use std::path::Path;

use raftcache::replica::storage::{self, backup};
use raftcache::request::{Consistency, Key};
use raftcache::wal::{Disk, SnapshotReader, StdDisk};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::disasters::shell;
use crate::shards::{Shards, ask};
use crate::support::processes::churn::{COMPACTING, Data, noise};
use crate::support::processes::disk::is_permitted;
use crate::support::processes::load::Load;
use crate::support::processes::{CACHED, Cluster, Node, cached, contents, eventually};
use crate::support::resp_client::RespClient;
use crate::support::tools;

/// The flags for small segments, many snapshots, and a history.
const KEEPING: [&str; 3] =
    ["--segment-bytes=200000", "--snapshot-log-bytes=200000", "--history=1h"];

/// Writing this once fills more than a segment.
const SOME: Data = Data { name: "some", keys: 1000, value_bytes: 300 };

#[track_caller]
fn says(cluster: &Cluster, line: &str, code: i32, text: &str) -> String {
    let said = shell(cluster, line, code);
    assert!(said.contains(text), "{line}: {said}");
    said
}

/// Waits until a directory lists a write, and returns the line of the first.
fn find(cluster: &Cluster, dir: &str, filter: &str) -> String {
    eventually("the write is listed", || {
        let list =
            shell(cluster, &format!("cached history --data-dir {dir} {filter} 2>/dev/null"), 0);
        list.lines().next().map(str::to_owned).ok_or(list)
    })
}

fn field(line: &str, number: usize) -> &str {
    line.split_whitespace().nth(number).unwrap()
}

/// Writes until the node has moved further files to its history, among them the log so far.
fn compact(cluster: &Cluster, node: &Node) {
    let newest = node.files("journal-0").pop().unwrap().0;
    eventually("the log so far is compacted", || {
        SOME.write(&mut cluster.user(), 1);
        if node.files(&newest).is_empty() { Ok(()) } else { Err(format!("{:?}", node.files(""))) }
    });
}

#[test]
fn a_flush_under_load_is_undone_long_after_its_segment_was_compacted() {
    let cluster = Cluster::of(3, &KEEPING);
    let (before, during) = (Load::start(&cluster, "before", 4), Load::start(&cluster, "during", 2));
    compact(&cluster, &cluster.nodes[2]);
    before.wait_for(300);
    let before = before.stop();
    shell(&cluster, "cachecli flushall", 0);
    let after = Load::start(&cluster, "after", 2);
    compact(&cluster, &cluster.nodes[2]);

    let flush = find(&cluster, "node3", "--command flushall");
    for (file, moment) in [("by-index", field(&flush, 0)), ("by-time", field(&flush, 1))] {
        let line = format!("cached rewind --data-dir node3 --before {moment} {file}");
        says(&cluster, &format!("{line} && cachecli backup --check {file}"), 0, "is intact");
    }
    says(&cluster, "cachecli --addr $2 import by-index --match 'before:*'", 0, "; 0 left out");
    during.stop();
    after.stop().verify(&mut cluster.user(), Consistency::Linearizable);
    before.verify(&mut cluster.user(), Consistency::Linearizable);
    says(&cluster, "cachecli import --verify by-index --match 'before:*'", 0, "0 differ");

    // A thread finds out how far the history reaches, and this test may be quicker than its first look.
    eventually("the status shows the history", || {
        let status = shell(&cluster, "cachecli status", 0);
        if status.contains("history: node3 reaches back to 20") { Ok(()) } else { Err(status) }
    });
    let metrics =
        "exec 3<>/dev/tcp/${3/:/\\/}; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    says(&cluster, metrics, 0, "\nraftcache_history_since_timestamp_seconds 1");
}

#[test]
fn a_flush_as_the_last_entry_is_undone_without_a_history_and_nothing_in_the_directory_changes() {
    let mut cluster = Cluster::one(&COMPACTING);
    compact(&cluster, &cluster.nodes[0]);
    let load = Load::start(&cluster, "k", 4);
    load.wait_for(300);
    let written = load.stop();
    shell(&cluster, "cachecli flushall", 0);
    cluster.nodes[0].kill9();
    assert!(!cluster.nodes[0].data_dir.join("history").exists());

    let files = contents(&cluster.nodes[0].data_dir);
    let flush = find(&cluster, "node1", "--command flushall");
    assert!(flush.ends_with("flushall  (uncommitted)"), "{flush}");
    let index: u64 = field(&flush, 0).parse().unwrap();
    let rewind = |before| format!("cached rewind --data-dir node1 --before {before}");
    says(&cluster, &format!("{} f", rewind(index + 1)), 1, "add --uncommitted");
    says(&cluster, &format!("{} f --uncommitted", rewind(index + 2)), 1, "ends with entry");
    says(&cluster, &format!("{} f", rewind(5)), 1, "rewind reaches from the state after entry");
    says(&cluster, &format!("{} node1/f", rewind(index)), 1, "outside of it");
    says(&cluster, &format!("{} f --uncommitted", rewind(index)), 0, "the backup is complete");
    says(&cluster, &format!("{} f --uncommitted", rewind(index)), 1, "name a new file");
    assert!(files == contents(&cluster.nodes[0].data_dir));

    cluster.nodes[0].start();
    cluster.wait_serving(0);
    says(
        &cluster,
        &format!("{} - --uncommitted | cachecli import -", rewind(index)),
        0,
        "0 left out",
    );
    written.verify(&mut cluster.user(), Consistency::Linearizable);
    SOME.verify(&mut cluster.user(), 1, Consistency::Linearizable);
}

#[test]
fn a_flush_of_two_shards_is_undone_and_one_shard_comes_back_alone() {
    let shards = Shards::start(2, 1, &KEEPING);
    shards.add(1);
    let (cluster, client) = (&shards.all, &mut shards.client(1));
    shards.says("cachecli set --db 3 other v && cachecli set b old", 0, "OK");
    let load = Load::start(cluster, "k", 4);
    eventually("both shards have compacted their logs", || {
        load.wait_for(300);
        if cluster.nodes.iter().all(Node::is_compacted) { Ok(()) } else { Err(String::new()) }
    });
    let written = load.stop();
    shards.says("cachecli flushall && mkdir before", 0, "OK");
    for (dir, name) in [("node1", "first"), ("node2", "b")] {
        let index = field(&find(cluster, dir, "--command flushall"), 0).to_owned();
        let line = format!("cached rewind --data-dir {dir} --before {index} --uncommitted");
        shards.says(&format!("{line} before/{name}.backup"), 0, &format!("of shard {name}"));
    }
    shards.says("cachecli import before/b.backup", 4, "the backup lacks 8192 slots");
    assert_eq!(ask(client, "DBSIZE"), ":0");

    // The first shard has the key `b` and the other databases.
    shards.says("cachecli import before --shard b", 0, "0 left out");
    assert_eq!(ask(client, "EXISTS b"), ":0");
    shards.says("cachecli get --db 3 other", 1, "");
    shards.says("cachecli import before/first.backup --shard first", 0, "0 left out");
    written.verify_across_slots(&mut cluster.user());
    shards.says("cachecli import --verify before && cachecli get --db 3 other", 0, "0 differ\nv\n");
}

/// The hash that a node with the state of this backup would show.
fn state_hash_of(dir: &Path, name: &str) -> u64 {
    let file = StdDisk::open(dir).unwrap().open(name).unwrap();
    let mut reader = SnapshotReader::of_file(file, name.to_owned()).unwrap();
    storage::restore(&mut reader).unwrap().contents_hash()
}

#[test]
fn a_rewind_to_a_random_index_has_the_state_that_the_node_had_there() {
    const COMMANDS: [&str; 10] = [
        "SET s# _",
        "SET s# _ PX 30",
        "APPEND s# _",
        "RPUSH l# a _",
        "SADD set# a b c # _",
        "SPOP set#",
        "HSETEX h# PX 40 FIELDS 1 # _",
        "XADD x# MAXLEN 3 * f _",
        "EVAL redis.call('set',KEYS[1],math.random(999)) 1 s#",
        "ACL SETUSER user# on",
    ];
    let flags = [&KEEPING[..], &["--max-memory-bytes=1mb", "--max-memory-policy=allkeys-random"]];
    let cluster = Cluster::one(&flags.concat());
    let (rng, client) =
        (&mut SmallRng::seed_from_u64(1), &mut RespClient::to(&cluster.nodes[0].address));
    let (mut user, mut seen) = (cluster.user(), Vec::new());
    for _ in 0..15 {
        for _ in 0..rng.random_range(1..150) {
            let line = COMMANDS[rng.random_range(0..COMMANDS.len())];
            let line = line.replace('#', &rng.random_range(0..200).to_string());
            let reply = ask(client, &line.replace('_', &"v".repeat(rng.random_range(1..9000))));
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        seen.push(user.status().map(|status| (status.applied, status.state_hash)).unwrap());
    }
    assert!(
        cluster.nodes[0].is_compacted() && !ask(client, "INFO stats").contains("evicted_keys:0")
    );
    shell(&cluster, "mkdir rewound", 0);
    for (index, hash) in seen {
        let line = format!("cached rewind --data-dir node1 --before {} --uncommitted", index + 1);
        says(&cluster, &format!("{line} rewound/{index}"), 0, &format!("at index {index},"));
        assert_eq!(state_hash_of(&cluster.dir.path().join("rewound"), &index.to_string()), hash);
    }
}

#[test]
fn the_list_is_filtered_and_shows_neither_values_nor_passwords_nor_control_characters() {
    let cluster = Cluster::one(&KEEPING);
    let client = &mut RespClient::to(&cluster.nodes[0].address);
    client.ask(&["SET", "red\x1b[31m\n", "secret"]);
    let library = "#!lua name=lib\nredis.register_function('secret', function() return 1 end)";
    client.ask(&["FUNCTION", "LOAD", library]);
    for line in [
        "HSET user:1 secret secret",
        "UNLINK user:1",
        "ACL SETUSER ann on >secret",
        "EVAL redis.call('lpush',KEYS[1],'secret') 1 jobs",
        "SELECT 2",
        "FLUSHDB",
    ] {
        assert!(!ask(client, line).starts_with('-'), "{line}");
    }
    let listed = |filter: &str| {
        let list = shell(&cluster, &format!("cached history --data-dir node1 {filter} 2>&-"), 0);
        let without_place =
            |line: &str| line.splitn(3, "  ").last().unwrap().replace("  (uncommitted)", "");
        Vec::from_iter(list.lines().map(without_place))
    };
    let all = [
        r#"set  db0  "red\u{1b}[31m\n""#,
        "function|load",
        r#"hset  db0  "user:1""#,
        r#"del  db0  "user:1""#,
        "acl",
        r#"lpush  db0  "jobs"  (script)"#,
        "flushdb  db2",
    ];
    assert!(listed("").ends_with(&all.map(String::from)), "{:?}", listed(""));
    assert_eq!(listed("--key 'user:*'"), [all[2], all[3], all[6]]);
    assert_eq!(listed("--command UNLINK --command eval --since 1h"), [all[3], all[5]]);
    assert!(listed("--command hset --until 1h").is_empty());
    says(&cluster, "cached history --data-dir node1 --command flushal", 2, "no such command");
    says(&cluster, "cached rewind --data-dir node1 --before 2h f", 1, "doesn't reach");
    says(&cluster, "cached history --data-dir missing", 1, "missing");
}

#[test]
fn both_commands_show_the_writes_that_share_an_entry_with_a_mistake() {
    let cluster = Cluster::one(&KEEPING);
    let client = &mut RespClient::to(&cluster.nodes[0].address);
    // A transaction always has one entry. The last write marks it as committed.
    for line in ["SET n 100", "MULTI", "INCR n", "RPUSH jobs a", "DEL n", "EXEC", "SET later v"] {
        assert!(!ask(client, line).starts_with('-'), "{line}");
    }
    let mistake = find(&cluster, "node1", "--command del");
    assert!(mistake.contains(r#"del  db0  "n"  (write 3 of 3)"#), "{mistake}");
    let alone = find(&cluster, "node1", "--key later");
    assert!(!alone.contains("(write"), "{alone}");

    let rewind = |before: &str| {
        let line = format!("cached rewind --data-dir node1 --before {before} --uncommitted -");
        shell(&cluster, &format!("{line} 2>said | cachecli backup --check - && cat said"), 0)
    };
    let index: u64 = field(&mistake, 0).parse().unwrap();
    let said = rewind(&index.to_string());
    let listed = format!(
        "before entry {index}, and lack all 3 writes of that entry; repeat those that were not \
         a mistake:\n  incrby  db0  \"n\"\n  rpush  db0  \"jobs\"\n  del  db0  \"n\"\n"
    );
    assert!(said.contains(&listed), "{said}");
    assert!(said.contains(&format!("applied 0 of {} entries\n", index - 1)), "{said}");
    let said = rewind(field(&alone, 0));
    assert!(said.contains("has this write:\n  set  db0  \"later\"\n"), "{said}");
    assert!(!said.contains("warning"), "{said}");
}

/// A rewind to before a DEL once also dropped the writes that its pipeline had made before it.
#[test]
fn a_rewind_keeps_the_earlier_writes_of_a_pipeline_but_never_splits_a_command() {
    let cluster = Cluster::one(&KEEPING);
    let client = &mut RespClient::to(&cluster.nodes[0].address);
    // These arrive in one piece, so they share an entry.
    let command = |name: &str| format!("*2\r\n${}\r\n{name}\r\n$1\r\nn\r\n", name.len());
    client.send((command("INCR").repeat(20) + &command("DEL")).as_bytes());
    (0..21).for_each(|_| assert!(client.receive().integer().is_some()));
    assert_eq!(ask(client, "MSET a 1 b 2"), "+OK");
    assert_eq!(ask(client, "SET later v"), "+OK");

    let mistake = find(&cluster, "node1", "--command del");
    let place = field(&mistake, 0);
    assert!(place.ends_with(".21") && !mistake.contains("(write"), "{mistake}");
    let line = format!("cached rewind --data-dir node1 --before {place} --uncommitted before");
    let said = shell(&cluster, &format!("{line} 2>&1"), 0);
    assert!(said.contains(&format!("{place}, which has this write:\n  del  db0")), "{said}");
    shell(&cluster, "cachecli import before --match n", 0);
    assert_eq!(ask(client, "INCR n"), ":21");

    let of_mset = find(&cluster, "node1", "--key b");
    assert!(of_mset.contains("(write 2 of 2)"), "{of_mset}");
    for place in [format!("{}.2", field(&of_mset, 0)), place.replace(".21", ".22")] {
        let line = format!("cached rewind --data-dir node1 --before {place} --uncommitted other");
        says(&cluster, &line, 1, "no such separate write");
    }
}

/// Waits until a node has pruned its history, in a round that began after this call.
fn wait_pruned(node: &Node) {
    // Each round ends by deleting the notes of gaps that lie before the history.
    let note = node.data_dir.join("history/gap-0");
    File::create(&note).unwrap();
    eventually("the history is pruned", || if note.exists() { Err(String::new()) } else { Ok(()) });
}

/// Whether the history of a node still begins with the cluster's first entry.
fn has_first_segment(node: &Node) -> bool {
    node.data_dir.join("history/journal-0000000000000001").exists()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it preloads a library in the way of Linux")]
fn a_node_prunes_its_history_by_age_only_while_its_clock_agrees_with_the_cluster() {
    if tools::find("faketime").is_none() {
        return;
    }
    let mut cluster = Cluster::of(3, &KEEPING);
    (0..3).for_each(|_| compact(&cluster, &cluster.nodes[2]));
    // The `faketime` binary would remain the parent process of the node, so only its library is
    // used. The timestamps of files aren't faked.
    let script = format!(
        "#!/bin/sh\nexport LD_PRELOAD=$(faketime now printenv LD_PRELOAD)\n\
         FAKETIME=+30d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec '{CACHED}' \"$@\"\n"
    );
    shell(&cluster, &format!("cat >ahead <<'END'\n{script}END\nchmod +x ahead"), 0);
    cluster.nodes[2].program = cluster.dir.path().join("ahead");
    cluster.nodes[2].restart();
    cluster.nodes[2].wait_warning("wall clock");
    (0..2).for_each(|_| wait_pruned(&cluster.nodes[2]));
    assert!(has_first_segment(&cluster.nodes[2]), "the clock is ahead");
    // After SIGKILL, the library would leave its files in /dev/shm.
    cluster.nodes[2].sigterm();

    // With the right clock, a short history is pruned, but only once the cluster's time is known.
    cluster.nodes[..2].iter_mut().for_each(Node::kill9);
    let node = &mut cluster.nodes[2];
    node.program = CACHED.into();
    node.flags.retain(|flag| !flag.starts_with("--history="));
    node.flags.push("--history=1s".to_owned());
    node.start();
    (0..3).for_each(|_| wait_pruned(node));
    assert!(has_first_segment(node), "the node has no leader");
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    eventually("the old history is deleted", || {
        if has_first_segment(&cluster.nodes[2]) { Err(String::new()) } else { Ok(()) }
    });
}

#[test]
fn files_from_a_time_when_the_clock_was_behind_cost_no_history_by_age() {
    let mut cluster = Cluster::one(&KEEPING);
    (0..3).for_each(|_| compact(&cluster, &cluster.nodes[0]));
    cluster.nodes[0].sigterm();
    shell(&cluster, "find node1 -name 'snapshot*' -exec touch -d '30 days ago' {} +", 0);
    cluster.nodes[0].start();
    cluster.wait_serving(0);
    (0..3).for_each(|_| wait_pruned(&cluster.nodes[0]));
    assert!(has_first_segment(&cluster.nodes[0]));
}

#[test]
fn a_received_snapshot_leaves_a_gap_with_the_states_on_both_sides_in_reach() {
    let mut cluster = Cluster::of(3, &KEEPING);
    let early = cluster.user().set_at_index("early", "v");
    cluster.user().set("confirming", "v").unwrap();
    cluster.wait_caught_up();
    cluster.nodes[2].sigterm();
    let missed = cluster.user().set_at_index("missed", "v");
    SOME.write(&mut cluster.user(), 1);
    cluster.outrun_absent_nodes();
    cluster.nodes[2].start();
    cluster.wait_restored(2);
    let late = cluster.user().set_at_index("late", "v");
    compact(&cluster, &cluster.nodes[2]);

    says(
        &cluster,
        "cached history --data-dir node3 --key missed",
        0,
        "gap: this node has then received",
    );
    let rewind =
        |index| format!("cached rewind --data-dir node3 --before {} f{index}", index + 1u64);
    says(&cluster, &rewind(early), 0, "1 keys");
    says(&cluster, &rewind(missed), 1, "doesn't reach");
    says(&cluster, &rewind(late), 0, "1004 keys");
}

#[test]
fn damage_to_the_history_stops_no_node() {
    let mut cluster = Cluster::one(&KEEPING);
    compact(&cluster, &cluster.nodes[0]);

    // A running node may delete the damaged files before a tool sees them.
    cluster.nodes[0].kill9();
    let folder = cluster.nodes[0].data_dir.join("history");
    for (path, bytes) in contents(&folder) {
        fs::write(path, noise(bytes.len() / 2, 1)).unwrap();
    }
    says(&cluster, "cached history --data-dir node1", 0, "this file is left out");

    cluster.nodes[0].start();
    cluster.wait_serving(0);
    let index = cluster.user().set_at_index("k", "v");
    let rewind = format!("cached rewind --data-dir node1 --before {} --uncommitted", index + 1);
    says(&cluster, &format!("{rewind} f"), 0, "the backup is complete");

    // Now the files can't even be moved there.
    fs::remove_dir_all(&folder).and_then(|()| File::create(&folder)).unwrap();
    compact(&cluster, &cluster.nodes[0]);
    cluster.nodes[0].wait_log("the history gets a gap");
    SOME.verify(&mut cluster.user(), 1, Consistency::Linearizable);
}

#[test]
fn the_history_keeps_to_its_size() {
    let cluster = Cluster::one(&[&KEEPING[..], &["--history-bytes=2mb"]].concat());
    compact(&cluster, &cluster.nodes[0]);
    // Deleting a file of the history must not cut short the operator's link to it.
    shell(&cluster, "ln node1/history/journal-0000000000000001 link", 0);
    let link = fs::File::options().write(true).open(cluster.dir.path().join("link"));
    link.unwrap().set_len(3 << 20).unwrap();
    (0..8).for_each(|_| compact(&cluster, &cluster.nodes[0]));
    assert_eq!(cluster.dir.path().join("link").metadata().unwrap().len(), 3 << 20);
    cluster.nodes[0].wait_log("raise --history-bytes");
    eventually("the history has its size", || {
        let files = fs::read_dir(cluster.nodes[0].data_dir.join("history")).unwrap().flatten();
        let bytes: u64 = files.flat_map(|file| file.metadata()).map(|it| it.len()).sum();
        if (1..=2 << 20).contains(&bytes) { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
    // The warning lasts although nothing is deleted any more.
    cluster.nodes[0].wait_warning("the history is shorter than --history asks for");
}

#[test]
fn the_history_is_deleted_before_a_write_is_refused_for_a_full_disk() {
    if !is_permitted() {
        return;
    }
    let cluster = Cluster::on_disks(&[Some("16m")], &KEEPING);
    let (mut user, value) = (cluster.user(), noise(20_000, 1));
    // These writes take more than twice the disk, and another program fills it on the way.
    for count in 0..2000 {
        if count == 500 {
            // A running node would delete its history meanwhile, and lose that space too.
            cluster.nodes[0].pause();
            cluster.nodes[0].disk().fill();
            cluster.nodes[0].resume();
        }
        user.set("k", value.clone()).unwrap_or_else(|error| panic!("write {count}: {error}"));
    }
    cluster.nodes[0].wait_log("free disk space");
}

#[test]
fn a_rewind_that_would_take_the_memory_of_the_node_is_refused() {
    if !is_permitted() {
        return;
    }
    let mut cluster = Cluster::one(&KEEPING);
    let index = cluster.user().set_at_index("k", "v");
    cluster.nodes[0].kill9();
    cluster.nodes[0].show_memory(8 << 20);
    let (node, file) = (&cluster.nodes[0], cluster.dir.path().join("f"));
    let mut rewind = cached();
    rewind.args(["rewind", "--uncommitted", "--before", &(index + 1).to_string(), "--data-dir"]);
    let output = node.disk().inside(rewind.arg(&node.data_dir).arg(&file)).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("enough free memory"), "{output:?}");
    assert!(!file.exists());
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only a debug build plants panics")]
fn a_cluster_that_panics_in_the_middle_of_a_batch_comes_back_with_all_acknowledged_writes() {
    let mut cluster = Cluster::of(3, &COMPACTING);
    let planted = cluster.dir.path().join("planted");
    let script =
        format!("#!/bin/sh\nulimit -c 0\nRAFTCACHE_PLANTED_PANIC=poison exec '{CACHED}' \"$@\"\n");
    shell(&cluster, &format!("cat >planted <<'END'\n{script}END\nchmod +x planted"), 0);
    for number in 0..3 {
        cluster.nodes[number].program.clone_from(&planted);
        cluster.nodes[number].restart();
        cluster.wait_serving(number);
    }
    let load = Load::start(&cluster, "k", 4);
    compact(&cluster, &cluster.nodes[0]);
    let leader = cluster.wait_leader();
    let client = &mut RespClient::to(&cluster.nodes[leader].address);
    // The text protocol gives each write its own entry.
    client.send(b"SET first v\nSET poison v\nSET last v\n");

    // A supervisor starts the nodes again, and each of them crashes at that entry.
    let panic = "has panicked while it applied entry ";
    eventually("all nodes have panicked", || {
        for node in &mut cluster.nodes {
            if node.has_ended().is_some() {
                node.start();
            }
        }
        if cluster.nodes.iter().all(|it| it.log().contains(panic)) {
            Ok(())
        } else {
            Err(String::new())
        }
    });
    cluster.nodes.iter_mut().for_each(Node::kill9);
    let written = load.stop();

    // These are the steps of the manual, with the command from the log of a follower.
    let log = cluster.nodes[(leader + 1) % 3].log();
    let command = log.split_once(panic).unwrap().1.split('`').nth(1).unwrap();
    shell(&cluster, &command.replace("FILE", "before.backup"), 0);
    shell(
        &cluster,
        "mkdir old && mv node? old && cached restore before.backup --data-dir node1",
        0,
    );
    cluster.nodes.iter_mut().for_each(Node::start);
    (0..3).for_each(|number| cluster.wait_voter(number));
    written.verify(&mut cluster.user(), Consistency::Linearizable);
    assert_eq!(shell(&cluster, "cachecli call exists first poison last", 0), "1\n");
    assert!(find(&cluster, "old/node1", "--key poison").contains("set  db0"));
    cluster.nodes.iter().for_each(Node::wait_clean_status);
}

#[test]
fn the_directories_of_all_releases_are_rewound_and_their_backups_imported() {
    let cluster = Cluster::one(&[]);
    for (name, has_backup) in [("0.1", false), ("0.2", true), ("0.3", true)] {
        let archive =
            format!("{}/tests/replicas/released-{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        shell(&cluster, &format!("mkdir {name} && tar -C {name} -xf '{archive}'"), 0);
        let reach =
            shell(&cluster, &format!("cached history --data-dir {name}/n1 2>&1 >/dev/null"), 0);
        let last = reach.lines().next().unwrap().rsplit(' ').next().unwrap();
        let before = last.parse::<u64>().unwrap() + 1;
        let line = format!("cached rewind --data-dir {name}/n1 --before {before} --uncommitted");
        shell(&cluster, &format!("{line} {name}/rewound"), 0);
        shell(&cluster, &format!("cached recover --unsafe-new-cluster --data-dir {name}/n1"), 0);
        let keys = |file: &str| {
            let file = File::open(cluster.dir.path().join(name).join(file)).unwrap();
            let head = backup::head_of(&backup::open(file, "it").unwrap()).unwrap();
            (head.keys(), head.contents_hash)
        };
        assert_eq!(keys("rewound"), keys("n1/restored"), "{name}");
        let file = if has_backup { "backup" } else { "rewound" };
        let import = format!("cachecli import --replace {name}/{file}");
        says(&cluster, &format!("cachecli flushall && {import}"), 0, "; 0 left out");
        says(&cluster, &format!("cachecli import --verify {name}/{file}"), 0, " 0 differ");
    }
}

#[test]
fn the_history_of_version_0_4_reaches_to_before_its_flushall() {
    let cluster = Cluster::one(&[]);
    let root = env!("CARGO_MANIFEST_DIR");
    shell(&cluster, &format!("tar -xf {root}/tests/replicas/released-0.4-shards.tar.gz"), 0);
    let flush = find(&cluster, "n1", "--command flushall");
    let index = field(&flush, 0);
    let rewind = format!("cached rewind --data-dir n1 --before {index}");
    says(&cluster, &format!("{rewind} before && cachecli import before"), 0, "imported 25 keys");
    assert_eq!(shell(&cluster, "cachecli call get flushed:24", 0), "24\n");
    says(&cluster, &format!("rm -r n1/history && {rewind} again"), 1, "doesn't reach");
}

#[test]
fn the_history_of_version_0_5_is_rewound_into_a_bundle_and_to_before_its_flushall() {
    assert_rewinds_into_a_bundle_and_to_before_the_flushall("0.5-shards");
}

#[test]
fn the_history_of_version_0_6_is_rewound_into_a_bundle_and_to_before_its_flushall() {
    assert_rewinds_into_a_bundle_and_to_before_the_flushall("0.6-shards");
}

/// The keys `flushed:0` to `flushed:24` were written in one pipeline, before a FLUSHALL.
fn assert_rewinds_into_a_bundle_and_to_before_the_flushall(archive: &str) {
    let cluster = Cluster::one(&[]);
    let root = env!("CARGO_MANIFEST_DIR");
    shell(&cluster, &format!("tar -xf {root}/tests/replicas/released-{archive}.tar.gz"), 0);

    let write = find(&cluster, "n1", "--key flushed:10");
    let place = field(&write, 0);
    assert!(place.contains('.'), "the write isn't within a bundle: {write}");
    let rewind = format!("cached rewind --data-dir n1 --before {place}");
    says(&cluster, &format!("{rewind} within && cachecli import within"), 0, "imported 10 keys");
    assert_eq!(shell(&cluster, "cachecli call get flushed:9", 0), "9\n");
    shell(&cluster, "cachecli flushall", 0);

    let flush = find(&cluster, "n1", "--command flushall");
    let index = field(&flush, 0);
    let rewind = format!("cached rewind --data-dir n1 --before {index}");
    says(&cluster, &format!("{rewind} before && cachecli import before"), 0, "imported 25 keys");
    assert_eq!(shell(&cluster, "cachecli call get flushed:24", 0), "24\n");
    says(&cluster, &format!("rm -r n1/history && {rewind} again"), 1, "doesn't reach");
}

#[test]
fn eviction_goes_on_while_a_backup_is_imported_and_after_the_tool_has_died() {
    let cluster = Cluster::one(&["--max-memory-policy=allkeys-lru"]);
    let many = Data { name: "many", keys: 2000, value_bytes: 3000 };
    many.write(&mut cluster.user(), 1);
    let version = cluster.user().set("k", "v").unwrap();
    shell(&cluster, "cachecli backup f && cachecli flushall && cachecli import f --match k", 0);
    let item = cluster
        .user()
        .ask(async |client| client.get_many(vec![Key::new("k")], Consistency::Linearizable).await);
    assert!(item.unwrap()[0].as_ref().unwrap().version > version);

    let client = &mut RespClient::to(&cluster.nodes[0].address);
    assert_eq!(ask(client, "CONFIG SET maxmemory 2mb"), "+OK");
    says(
        &cluster,
        "head -c $(($(wc -c <f) - 500000)) f | cachecli import - --replace",
        1,
        "keys were written",
    );
    cluster.nodes[0].wait_warning("an import is unfinished");
    many.write(&mut cluster.user(), 2);
    says(&cluster, "cachecli import f --replace", 0, "may have been evicted");
}
