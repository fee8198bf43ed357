//! A node whose disk is full refuses writes, and the rest of the cluster continues.

use bytes::Bytes;
use raftcache::client::Error;
use raftcache::request::{Consistency, ErrorKind, RoleName};

use super::disasters::shell;
use crate::support::processes::churn::{COMPACTING, Data, noise};
use crate::support::processes::disk::is_permitted;
use crate::support::processes::{Cluster, Node, cached, eventually};
use crate::support::tools;

/// The size of the disk.
const DISK: &str = "8m";

const SOME: Data = Data { name: "some", keys: 2000, value_bytes: 200 };

/// Writes increasing numbers until the disk is full, while another file takes what the node frees.
/// Returns the last acknowledged number.
fn write_until_full(cluster: &Cluster, mut count: u64) -> u64 {
    let mut user = cluster.user();
    eventually("a write is refused", || {
        for _ in 0..200 {
            cluster.nodes[0].disk().fill();
            match user.set("count", Bytes::from(format!("{:0>2000}", count + 1))) {
                Ok(_) => count += 1,
                Err(Error::Refused(ErrorKind::DiskFull, _)) => return Ok(()),
                Err(error) => return Err(error.to_string()),
            }
        }
        Err(format!("{count} writes succeeded"))
    });
    count
}

fn count(node: &Node, consistency: Consistency) -> u64 {
    let item = node.user().ask(async |client| {
        client.get_with(raftcache::request::Key::new("count"), consistency).await
    });
    let value = item.expect("reads continue").map_or(Bytes::from("0"), |item| item.value);
    String::from_utf8_lossy(&value).parse().expect("this is a number")
}

/// Writes are refused with a clear error, while reads continue. When there is space again, writes
/// succeed without a restart.
#[test]
fn a_full_disk_refuses_writes_until_there_is_room() {
    if !is_permitted() {
        return;
    }
    let mut cluster = Cluster::on_disks(&[Some(DISK)], &COMPACTING);
    let mut user = cluster.user();
    SOME.write(&mut user, 1);
    let mut written = 0;
    for round in 0..2 {
        cluster.nodes[0].disk().fill();
        written = write_until_full(&cluster, written);
        for _ in 0..3 {
            let error = user.set("another", "value").expect_err("the disk is full");
            assert!(error.to_string().contains("disk full"), "{error}");
            assert_eq!(count(&cluster.nodes[0], Consistency::Linearizable), written);
            SOME.verify(&mut user, 1, Consistency::Linearizable);
        }
        let status = user.status().expect("the node returns its status");
        assert!(status.warnings.iter().any(|warning| warning.contains("disk")), "{status:?}");
        cluster.nodes[0].disk().make_room();
        eventually("writes succeed again", || {
            user.set("after", format!("{round}")).map_err(|error| error.to_string())
        });
        let status = user.status().expect("the node returns its status");
        assert!(status.warnings.is_empty(), "{status:?}");
    }
    assert!(cluster.nodes[0].sigterm().success());
}

/// With copy-on-write, as on btrfs, a write into space that the journal has reserved could fail.
/// The node would then exit, and couldn't start again.
#[test]
fn a_node_reads_and_restarts_on_each_supported_file_system_when_it_is_full() {
    for kind in ["btrfs", "ext4", "xfs"] {
        if tools::find(&format!("mkfs.{kind}")).is_none() {
            continue;
        }
        let mut cluster = Cluster::empty(&["--segment-bytes", "1mb"]);
        cluster.add();
        if !cluster.nodes[0].use_file_system(kind) {
            tools::skip_for_kernel(&format!("{kind} needs root, a loop device and its driver"));
            continue;
        }
        cluster.nodes[0].start();
        cluster.wait_serving(0);
        cluster.nodes[0].disk().fill();
        let written = write_until_full(&cluster, 0);
        assert_eq!(count(&cluster.nodes[0], Consistency::Linearizable), written, "{kind}");
        cluster.nodes[0].restart();
        cluster.wait_serving(0);
        assert_eq!(count(&cluster.nodes[0], Consistency::Linearizable), written, "{kind}");
        cluster.nodes[0].disk().make_room();
        eventually("writes succeed again", || {
            cluster.user().set("after", "value").map_err(|error| error.to_string())
        });
    }
}

/// One of three disks is full. If it is the leader's, another node becomes the leader. Writes
/// continue, and the node catches up when it has space again.
#[test]
fn one_full_disk_of_three_does_not_stop_the_others() {
    if !is_permitted() {
        return;
    }
    let cluster = Cluster::on_disks(&[Some(DISK), None, None], &COMPACTING);
    SOME.write(&mut cluster.user(), 1);
    let status = cluster.nodes[0].user().status().expect("the node returns its status");
    assert_eq!(status.role, RoleName::Leader);
    cluster.nodes[0].disk().fill();
    eventually("another node is the leader", || {
        let _ = cluster.user().set("count", Bytes::from("1".repeat(2000)));
        let leads = |status: &raftcache::request::Status| status.role == RoleName::Leader;
        match cluster.statuses().iter().find(|(_, status)| leads(status)) {
            Some((number, _)) if *number != 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    let mut user = cluster.user_from(1);
    for round in 2..5 {
        SOME.write(&mut user, round);
    }
    SOME.verify(&mut cluster.nodes[0].user(), 4, Consistency::Linearizable);
    cluster.nodes[0].disk().make_room();
    cluster.wait_caught_up();
    SOME.write(&mut user, 5);
    cluster.wait_caught_up();
    cluster.assert_equal_state_hashes();
}

#[test]
fn a_directory_in_memory_has_a_notice_and_a_full_node_names_its_old_copies() {
    if !is_permitted() {
        return;
    }
    let cluster = Cluster::on_disks(&[Some(DISK)], &[]);
    let node = &cluster.nodes[0];
    let old = node.data_dir.join("old-1");
    let mut plant = std::process::Command::new("sh");
    plant.args(["-c", "mkdir $0 && head -c 12345 /dev/zero > $0/snapshot"]).arg(old);
    assert!(node.disk().inside(&plant).status().unwrap().success());

    eventually("the notice", || {
        let status = shell(&cluster, "cachecli status", 0);
        assert!(!status.contains("take disk space"), "{status}");
        if status.contains("the data directory is in memory") { Ok(()) } else { Err(status) }
    });
    node.disk().fill();
    node.wait_warning("to free 12345 bytes");
}

/// Fills a volume of 64 MiB, except for the room of a few small files.
fn leave_a_little(node: &Node) {
    node.disk().fill();
    node.disk().enlarge((64 << 20) + (256 << 10));
}

/// `cached recover` writes a file of the size of the data beside the old ones, and the start copies it.
#[test]
fn a_recovery_needs_no_room_for_a_second_copy_and_refuses_without_room_for_the_first() {
    if !is_permitted() {
        return;
    }
    let mut cluster = Cluster::on_disks(&[Some("64m")], &[]);
    for round in 0..2 {
        for number in 0..50 {
            cluster.user().set_patiently(&number.to_string(), noise(100_000, number));
        }
        shell(&cluster, &format!("cachecli backup {round}.backup"), 0);
    }

    let node = &mut cluster.nodes[0];
    node.kill9();
    let mut recover = cached();
    recover.args(["recover", "--unsafe-new-cluster", "--data-dir"]).arg(&node.data_dir);
    let count = |prefix| node.disk().names().iter().filter(|name| name.starts_with(prefix)).count();
    assert_eq!(count("snapshot-"), 2);

    // The older snapshot and its log make room for the seed, and the newer one for its copy.
    node.disk().fill();
    let output = node.disk().inside(&recover).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!((count("snapshot-"), count("restor")), (1, 1));
    leave_a_little(node);
    node.start();
    cluster.wait_serving(0);
    assert_eq!(cluster.user().get("49").unwrap().unwrap(), noise(100_000, 49));

    // The new cluster has only one snapshot.
    let node = &mut cluster.nodes[0];
    node.wait_log("to make room for the recovered data");
    node.kill9();
    node.disk().fill();
    let output = node.disk().inside(&recover).output().unwrap();
    assert!(format!("{output:?}").contains("is not recovered"), "{output:?}");
    assert!(!node.disk().names().iter().any(|name| name.starts_with("restor")));
}

#[test]
fn a_repair_on_a_small_volume_keeps_only_the_intact_snapshot() {
    if !is_permitted() {
        return;
    }
    let mut cluster = Cluster::on_disks(&[Some("64m"), None, None], &[]);
    for round in 0..2 {
        for number in 0..20 {
            cluster.user().set_patiently(&number.to_string(), noise(100_000, number));
        }
        let address = &cluster.nodes[0].address;
        shell(&cluster, &format!("cachecli --addr {address} backup {round}.backup"), 0);
    }

    let node = &mut cluster.nodes[0];
    node.kill9();
    let names = node.disk().names();
    let newest = names.iter().filter(|name| name.starts_with("snapshot-")).max().unwrap();
    let mut damage = std::process::Command::new("sh");
    damage.args(["-c", "cd $0 && truncate -s -1 $1 journal-0*"]).arg(&node.data_dir).arg(newest);
    assert!(node.disk().inside(&damage).status().unwrap().success());

    leave_a_little(node);
    node.start();
    node.wait_log(&format!("{newest}, to make room for the repair"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_on_a_full_btrfs_flushes_no_file_of_another_program() {
    let Some(strace) = tools::find("mkfs.btrfs").and_then(|_| tools::find("strace")) else {
        return;
    };
    let mut cluster = Cluster::empty(&["--segment-bytes", "1mb"]);
    cluster.add();
    if !cluster.nodes[0].use_file_system("btrfs") {
        return tools::skip_for_kernel("btrfs needs root, a loop device and its driver");
    }
    cluster.nodes[0].start();
    cluster.wait_serving(0);

    let trace = cluster.dir.path().join("trace");
    let mut command = std::process::Command::new(strace);
    command
        .args(["--follow-forks", "--quiet=all", "--trace=syncfs,sync,ioctl", "--output"])
        .arg(&trace);
    let mut tracer = command.arg(format!("--attach={}", cluster.nodes[0].pid())).spawn().unwrap();
    write_until_full(&cluster, 0);
    let calls = eventually("the node measures its disk", || {
        let calls = std::fs::read_to_string(&trace).unwrap_or_default();
        if calls.to_lowercase().contains("sync") { Ok(calls) } else { Err(calls) }
    });
    tracer.kill().unwrap();
    tracer.wait().unwrap();
    assert!(!calls.contains("syncfs"), "{calls}");
}
