//! Backups, and the ways to recover after a cluster or its majority is lost.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use raftcache::protocol::binary::BinaryCodec;
use raftcache::protocol::{Codec, Decoded};
use raftcache::replica::storage::backup;
use raftcache::request::{BackupChunk, BackupStep, Consistency, ErrorKind, Reply, Request};
use raftcache::wal::{SnapshotWriter, StdDisk};

use crate::support::processes::churn::noise;
use crate::support::processes::load::Load;
use crate::support::processes::{CACHED, Cluster, Node, command_for, contents, eventually};
use crate::support::tools;

const SMALL: [&str; 2] = ["--segment-bytes", "1mb"];

/// Runs a line of the shell in the cluster's directory, and returns all that it prints. `cachecli`
/// asks the first node, and `$2` and `$3` are the addresses of the others.
pub fn shell(cluster: &Cluster, line: &str, exit: i32) -> String {
    let programs = Path::new(CACHED).parent().unwrap();
    let path = format!("{}:{}", programs.display(), tools::search_path().display());
    let mut command = command_for("bash");
    command.current_dir(&cluster.dir).env("PATH", path).env("LC_ALL", "C");
    command.env("CACHECLI_ADDR", &cluster.nodes[0].address);
    command.args(["-o", "pipefail", "-c", line, "bash"]).args(cluster.addresses());
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(exit), "{line}: {text}");
    text
}

fn lose(node: &mut Node) {
    node.kill9();
    fs::remove_dir_all(&node.data_dir).unwrap();
}

#[test]
fn a_lost_cluster_comes_back_from_a_backup_that_a_follower_gave_under_load() {
    let mut cluster = Cluster::of(3, &SMALL);
    // The backup takes several chunks.
    cluster.user().set("large", noise(3 << 20, 1)).unwrap();
    let (before, during) = (Load::start(&cluster, "before", 4), Load::start(&cluster, "during", 2));
    before.wait_for(300);
    let before = before.stop();
    shell(&cluster, "cachecli --addr $3 backup all.backup", 0);
    during.stop();
    assert_eq!(cluster.dir.path().join("all.backup").metadata().unwrap().mode() & 0o777, 0o600);
    let metrics =
        "exec 3<>/dev/tcp/${3/:/\\/}; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    assert!(shell(&cluster, metrics, 0).contains("\nraftcache_last_backup_timestamp_seconds 1"));
    assert!(shell(&cluster, "cachecli backup --check all.backup", 0).contains("is intact"));
    let old = cluster.user().status().unwrap();

    // One member is left, so the restored node waits. New nodes at old addresses don't delay it.
    cluster.nodes[..2].iter_mut().for_each(lose);
    cluster.nodes[2].wait_warning("no leader");
    shell(&cluster, "cached restore all.backup --data-dir node1", 0);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    cluster.nodes[0].wait_log("members of the old cluster still answer: \"node3\"");
    assert_eq!(cluster.nodes[0].wait_warning("still answer").cluster, 0);
    lose(&mut cluster.nodes[2]);
    cluster.nodes[2].start();
    cluster.wait_serving(0);
    cluster.wait_voter(1);
    cluster.wait_voter(2);

    // The other nodes have the data too, and a restart doesn't restore the backup again.
    let version = cluster.user().set("new", "v").unwrap();
    assert!(version > old.last + (1 << 10) && version < 1 << 53, "{version}");
    cluster.nodes[0].restart();
    for number in 0..3 {
        cluster.wait_serving(number);
        let mut user = cluster.nodes[number].user();
        before.verify(&mut user, Consistency::Linearizable);
        assert_eq!(user.get("large").unwrap().unwrap(), noise(3 << 20, 1));
        assert!(user.get("new").unwrap().is_some());
        assert_ne!(user.status().unwrap().cluster, old.cluster);
    }
}

#[test]
fn nodes_with_the_same_backup_become_one_cluster_and_different_ones_wait() {
    let mut cluster = Cluster::one(&SMALL);
    shell(&cluster, "cachecli backup early && cachecli set k v && cachecli backup f", 0);
    lose(&mut cluster.nodes[0]);
    (0..3).for_each(|_| _ = cluster.add());
    for (number, file) in ["f", "early", "f", "f"].into_iter().enumerate() {
        shell(&cluster, &format!("cached restore {file} --data-dir node{}", number + 1), 0);
        cluster.nodes[number].join = cluster.addresses()[..3].to_vec();
    }
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    for (node, other) in [(0, 1), (1, 0), (1, 2)] {
        let other = &cluster.nodes[other].address;
        cluster.nodes[node].wait_warning(&format!("{other} has restored different data"));
    }
    shell(&cluster, "cached restore f --data-dir node2", 0);
    (0..3).for_each(|number| cluster.wait_voter(number));
    cluster.nodes[3].start();
    cluster.wait_voter(3);
    assert_eq!(cluster.nodes[3].user().get("k").unwrap().unwrap(), "v");
}

#[test]
fn a_recovered_node_that_has_seen_its_cluster_working_needs_the_command_again() {
    let mut cluster = Cluster::of(3, &SMALL);
    cluster.user().set("k", "v").unwrap();
    cluster.wait_caught_up();
    cluster.nodes.iter_mut().for_each(|node| _ = node.sigterm());
    let (recover, dir) =
        ("cached recover --unsafe-new-cluster --data-dir node1", cluster.nodes[0].data_dir.clone());
    shell(&cluster, recover, 0);
    let files = contents(&dir);
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    cluster.wait_serving(1);
    cluster.nodes[0].start();
    eventually("the note", || dir.join("restored-held").metadata().map_err(|it| it.to_string()));
    cluster.nodes.iter_mut().for_each(|node| _ = node.sigterm());
    cluster.nodes[0].start();
    cluster.nodes[0].wait_warning("has seen another cluster working");
    let now = contents(&dir);
    assert!(files.iter().all(|file| now.contains(file)), "the recovery can't be taken back");
    shell(&cluster, recover, 0);
    cluster.wait_serving(0);
    assert_eq!(cluster.nodes[0].user().get("k").unwrap().unwrap(), "v");
}

#[test]
fn a_copy_runs_beside_its_password_protected_original_with_or_without_its_users() {
    let mut cluster = Cluster::empty(&SMALL);
    (0..3).for_each(|_| _ = cluster.add());
    let password = cluster.dir.path().join("password");
    fs::write(&password, "sesame").unwrap();
    cluster.nodes[0].flags.push(format!("--password-file={}", password.display()));
    cluster.nodes[0].start();
    cluster.nodes[0].wait_log("the cluster has format");
    let admin = "cachecli --password-file password";
    shell(&cluster, &format!("{admin} set k v"), 0);
    assert!(shell(&cluster, "cachecli backup f", 4).contains("NOAUTH"));
    for entry in fs::read_dir(&cluster.dir).unwrap() {
        assert_ne!(entry.unwrap().path().file_prefix().unwrap(), "f", "no file remains");
    }

    // The original doesn't need a password to say that it still runs.
    shell(&cluster, &format!("{admin} backup - | cached restore - --data-dir node2"), 0);
    cluster.nodes[1].start();
    cluster.nodes[1].wait_log("still answer: \"node1\"");
    // Without its seed file, the node must not continue and bootstrap an empty cluster.
    shell(&cluster, "mv node2/restored aside", 0);
    assert!(!cluster.nodes[1].wait_for_end().success());
    shell(&cluster, "mv aside node2/restored", 0);
    cluster.nodes[1].join = vec![cluster.nodes[0].address.clone()];
    cluster.nodes[1].start();
    cluster.nodes[1].wait_warning("restore with --copy");
    shell(&cluster, &format!("{admin} backup - | tee f | cachecli backup --check -"), 0);
    shell(&cluster, "cached restore f --copy --data-dir node2", 0);
    shell(&cluster, "cached restore f --copy --without-users --data-dir node3", 0);
    cluster.nodes[2].start();
    cluster.wait_serving(2);
    assert_eq!(cluster.nodes[2].user().get("k").unwrap().unwrap(), "v");
    cluster.nodes[1].wait_log("bootstrapped the new cluster");
    eventually("the users of the backup count", || match cluster.nodes[1].user().status() {
        Err(error) if error.to_string().contains("Authentication required") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert_eq!(shell(&cluster, &format!("{admin} --addr $2 get k"), 0), "v\n");

    let key = fs::read(cluster.nodes[0].data_dir.join("node-key")).unwrap();
    let backup = fs::read(cluster.dir.path().join("f")).unwrap();
    assert!(!backup.windows(32).any(|it| it == &key[48..80]), "the backup has the node key");
}

#[test]
fn mistakes_destroy_neither_a_backup_nor_a_data_directory() {
    let mut cluster = Cluster::one(&SMALL);
    shell(
        &cluster,
        "cachecli set k v && cachecli backup good && head -c $(($(wc -c <good) - 1)) good >cut",
        0,
    );
    assert!(shell(&cluster, "cachecli backup --check cut", 1).contains("cut is damaged"));
    assert!(shell(&cluster, "cached restore cut --data-dir new", 1).contains("cut is damaged"));
    assert_eq!(shell(&cluster, "ls new", 0), "lock\n");
    shell(&cluster, "echo interrupted >good.tmp && cachecli backup good && test ! -e good.tmp", 0);
    let unfinished = shell(
        &cluster,
        "cp cut new/restoring; cached --data-dir new --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0",
        1,
    );
    assert!(unfinished.contains("hasn't finished"), "{unfinished}");
    if cfg!(target_os = "linux") {
        assert!(shell(&cluster, "cachecli backup - >/dev/full", 4).contains("cannot write"));
    }
    let recover = "cached recover --unsafe-new-cluster --data-dir";
    assert!(shell(&cluster, &format!("{recover} node1"), 1).contains("in use"));
    assert!(shell(&cluster, &format!("{recover} new"), 1).contains("holds no member's data"));

    cluster.nodes[0].sigterm();
    let files = contents(cluster.dir.path());
    shell(&cluster, "cachecli backup good", 3);
    assert!(shell(&cluster, "cached restore good --data-dir node1", 1).contains("empty directory"));
    shell(&cluster, "cached recover --data-dir node1", 2);
    assert!(files == contents(cluster.dir.path()));
}

/// Starts a fake node that answers the question about shards and serves one download. Returns its
/// address. `read` gives the reply for an offset.
fn backup_source(mut read: impl FnMut(usize) -> Reply + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().take(2) {
            let (mut stream, mut codec) = (stream.unwrap(), BinaryCodec::default());
            let (mut input, mut output, mut byte) = (BytesMut::new(), BytesMut::new(), [0]);
            while stream
                .write_all(&output.split())
                .and_then(|()| stream.read_exact(&mut byte))
                .is_ok()
            {
                input.extend(byte);
                let reply = match codec.decode(&mut input).unwrap() {
                    Some(Decoded::Request(Request::Backup(BackupStep::Read(at)))) => {
                        read(at as usize)
                    }
                    Some(_) => Reply::Done,
                    None => continue,
                };
                codec.encode(&reply, &mut output);
            }
        }
    });
    address
}

#[test]
fn a_backup_comes_from_the_first_node_that_can_serve_it() {
    let cluster = Cluster::one(&SMALL);
    shell(&cluster, "cachecli set k v && cachecli backup good", 0);
    let good = Bytes::from(fs::read(cluster.dir.path().join("good")).unwrap());
    let size_bytes = good.len() as u64;
    let chunk = move |bytes| Reply::Backup(Box::new(BackupChunk { size_bytes, bytes }));
    let full = || backup_source(|_| Reply::Error(ErrorKind::DiskFull, "no room".to_owned()));
    let damaged = || backup_source(move |_| chunk(vec![7; 9000].into()));
    let run = |addresses: &[&str], rest: &str, exit| {
        shell(&cluster, &format!("cachecli --addr {} backup {rest}", addresses.join(",")), exit)
    };
    run(&[&full(), &damaged(), "$1"], "f && cachecli backup --check f", 0);
    run(&[&full(), "$1"], "- | cachecli backup --check -", 0);
    // A second backup must not follow the bytes that a pipe has got.
    run(&[&damaged(), "$1"], "- >piped", 1);
    run(&[&full(), &full()], "f", 4);

    // The first node finishes its snapshot only after the second one was asked, whose disk hangs.
    let (asked, was_asked) = std::sync::mpsc::channel();
    let hanging = backup_source(move |_| {
        let _ = asked.send(());
        Reply::Backup(Box::default())
    });
    let slow = backup_source(move |at| match at > 0 || was_asked.try_recv().is_ok() {
        true => chunk(good.slice(at..)),
        false => Reply::Backup(Box::default()),
    });
    run(&[&slow, &hanging], "late --timeout-ms 2000 && cmp good late", 0);
}

#[test]
fn a_backup_survives_a_pipe_that_pauses_beyond_the_idle_timeout() {
    let cluster = Cluster::one(&["--segment-bytes", "1mb", "--idle-timeout-s", "3"]);
    cluster.user().set("large", noise(3 << 20, 1)).unwrap();
    // After its first byte, the pipe waits until the node has closed a newer connection as idle.
    let pipe = "{ dd bs=1 count=1; cat </dev/tcp/${1/:/\\/} >&2; cat; }";
    shell(&cluster, &format!("cachecli backup - | {pipe} | cachecli backup --check -"), 0);
}

#[test]
fn a_backup_follows_symbolic_links() {
    let cluster = Cluster::one(&SMALL);
    shell(&cluster, "mkdir d && ln -s f d/link && ln -s d/link link && ln -s circle circle", 0);
    for keys in 1..=2 {
        shell(&cluster, &format!("cachecli set {keys} v && cachecli backup link"), 0);
        assert!(
            shell(&cluster, "cachecli backup --check d/f", 0).contains(&format!("{keys} keys"))
        );
    }
    shell(&cluster, "ln -s /dev/fd/1 out && cachecli backup out | cachecli backup --check -", 0);
    shell(&cluster, "cachecli backup circle", 2);
}

#[test]
fn the_backup_of_another_cluster_is_kept() {
    let mut cluster = Cluster::one(&SMALL);
    for _ in 0..2 {
        let other = cluster.add();
        cluster.nodes[other].start();
        cluster.wait_serving(other);
    }
    shell(&cluster, "cachecli backup f && cp f first", 0);
    for (address, warns) in [("$2", true), ("$2", false), ("$3", true)] {
        let said = shell(&cluster, &format!("cachecli --addr {address} backup f"), 0);
        assert_eq!(said.contains("another cluster"), warns, "{said}");
    }
    shell(&cluster, "for f in f.other-cluster-*; do cmp first $f && exit 0; done; exit 1", 0);
}

#[test]
fn the_member_with_the_latest_entry_is_recovered_after_the_majority_is_lost() {
    let mut cluster = Cluster::of(3, &SMALL);
    cluster.nodes[1].kill9();
    let load = Load::start(&cluster, "k", 4);
    load.wait_for(200);
    let written = load.stop();
    // Only the third node has these writes now, and may not know that the last are committed.
    lose(&mut cluster.nodes[0]);

    let recover = "cached recover --unsafe-new-cluster --data-dir node2";
    let refusal = shell(&cluster, recover, 1);
    assert!(refusal.contains("recover \"node3\", which has the latest entry"), "{refusal}");
    assert!(refusal.contains("they are a majority"), "{refusal}");
    cluster.nodes[2].kill9();
    let done = shell(&cluster, &format!("{recover} --data-dir node3"), 0);
    assert!(done.starts_with("node3, the directory of \"node3\", is recovered"), "{done}");

    cluster.nodes[2].start();
    cluster.wait_serving(2);
    assert!(cluster.nodes[2].data_dir.join("old-1/identity").exists());
    fs::remove_dir_all(&cluster.nodes[1].data_dir).unwrap();
    for number in [0, 1] {
        cluster.nodes[number].join = vec![cluster.nodes[2].address.clone()];
        cluster.nodes[number].start();
        cluster.wait_voter(number);
    }
    lose(&mut cluster.nodes[2]);
    cluster.wait_serving(0);
    written.verify(&mut cluster.nodes[0].user(), Consistency::Linearizable);
}

#[test]
fn a_backup_with_right_checksums_and_a_wrong_state_hash_fails_the_check() {
    let cluster = Cluster::one(&SMALL);
    shell(&cluster, "cachecli set k v && cachecli backup good", 0);
    let good = fs::read(cluster.dir.path().join("good")).unwrap();
    let mut reader = backup::open(&good[..], "good").unwrap();
    let mut head = backup::head_of(&reader).unwrap();
    head.contents_hash ^= 1;
    let disk = StdDisk::open(cluster.dir.path().join("bad")).unwrap();
    let mut writer =
        SnapshotWriter::create(&disk, reader.cluster(), reader.meta(), &head.encoded()).unwrap();
    while let Some(block) = reader.next_block().unwrap() {
        writer.write_block(&block).unwrap();
    }
    writer.finish_as("f").unwrap();
    assert!(shell(&cluster, "cachecli backup --check bad/f", 1).contains("bad/f is damaged"));
}

#[test]
fn directories_of_two_clusters_are_not_recovered_together() {
    let mut cluster = Cluster::one(&SMALL);
    let other = cluster.add();
    cluster.nodes[other].start();
    cluster.wait_serving(other);
    cluster.nodes.iter_mut().for_each(Node::kill9);
    let recover = "cached recover --unsafe-new-cluster --data-dir node1 --data-dir node2";
    assert!(shell(&cluster, recover, 1).contains("belong to different clusters"));
}

#[test]
fn a_refused_recovery_names_the_latest_of_all_members_whether_it_runs_or_not() {
    let mut cluster = Cluster::of(5, &SMALL);
    cluster.nodes[..2].iter_mut().for_each(Node::kill9);
    // With only three voters left, each of them has this write.
    eventually("a write", || cluster.user_from(2).set("k", "v").map_err(|it| it.to_string()));
    cluster.nodes[2..].iter_mut().for_each(Node::kill9);
    // One or two of five elect no leader, so the second node stays behind.
    let recover = "cached recover --unsafe-new-cluster --data-dir";
    for (started, stopped) in [(1, "node3"), (2, "node1")] {
        let node = &mut cluster.nodes[started];
        node.start();
        eventually("it answers", || node.user().status().map_err(|it| it.to_string()));
        let refusal = shell(&cluster, &format!("{recover} {stopped}"), 1);
        assert!(refusal.contains("recover \"node3\", which has the latest entry"), "{refusal}");
    }
}

#[test]
fn leave_warns_once_no_failure_is_tolerated() {
    let cluster = Cluster::of(4, &SMALL);
    assert!(!shell(&cluster, "cachecli leave node4", 0).contains("3 of 3"));
    let said = shell(&cluster, "cachecli leave node1", 0);
    assert!(said.contains("tolerates no failure") && said.contains("of 2 voters"), "{said}");
}

#[test]
fn a_file_of_another_kind_is_neither_called_damaged_nor_overwritten_by_an_export() {
    let cluster = Cluster::one(&SMALL);
    shell(
        &cluster,
        "cachecli backup f && gzip -k f && cachecli export rdb && cachecli export rdb",
        0,
    );
    for command in ["cached restore --data-dir new", "cachecli backup --check"] {
        for (file, advice) in [("f.gz", "gzip -dc"), ("- <f.gz", "gzip -dc"), ("rdb", "import")] {
            let said = shell(&cluster, &format!("{command} {file}"), 1);
            assert!(said.contains(advice) && !said.contains("damaged"), "{said}");
        }
    }

    for file in ["f", "f.gz"] {
        assert!(shell(&cluster, &format!("cachecli export {file}"), 2).contains("is a backup"));
    }
    shell(
        &cluster,
        "cachecli backup --check f && gzip -dc f.gz | cached restore - --data-dir new",
        0,
    );
}
