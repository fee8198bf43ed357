//! A backup holds every write that was acknowledged before it began, whichever node serves it.

use raftcache::fsm::Fsm;
use raftcache::raft::NodeId;
use raftcache::replica::group::Input;
use raftcache::request::{BackupStep, ErrorKind, Key, Reply, Request};

use crate::cluster::Cluster;
use crate::files::load;
use crate::{error, is_stored, set};

fn step(cluster: &mut Cluster, node: NodeId, connection: u64, step: BackupStep) -> Reply {
    cluster.call(node, connection, Request::Backup(step))
}

/// Reads the backup that a connection has begun, while other writes go on.
fn copy(cluster: &mut Cluster, node: NodeId, connection: u64) -> Fsm {
    let mut file = Vec::new();
    for _ in 0..1000 {
        let reply = step(cluster, node, connection, BackupStep::Read(file.len() as u64));
        let Reply::Backup(chunk) = reply else { panic!("{reply:?}") };
        file.extend_from_slice(&chunk.bytes);
        if chunk.size_bytes > 0 && file.len() as u64 == chunk.size_bytes {
            return load(&file);
        }
        assert!(is_stored(&cluster.call(cluster.leader().unwrap(), 9, set("busy", "v"))));
    }
    panic!("the backup doesn't end");
}

#[test]
fn a_lagging_follower_catches_up_before_its_backup_begins() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    // The second backup finds the snapshot of the first, which is too old.
    for key in ["first", "second"] {
        cluster.cut_links.insert((leader, follower));
        assert!(is_stored(&cluster.call(leader, 9, set(key, "v"))));
        let begun = cluster.send(follower, 1, Request::Backup(BackupStep::Begin));
        cluster.run_ms(100);
        cluster.cut_links.clear();
        assert_eq!(cluster.wait_for(begun), Reply::Done);
        assert!(copy(&mut cluster, follower, 1).find(&Key::new(key)).is_some(), "{key}");
    }
    assert_eq!(cluster.nodes[&follower].router.counts().last_backup_ms, 0);
    assert_eq!(step(&mut cluster, follower, 1, BackupStep::Finish), Reply::Done);
    assert!(cluster.nodes[&follower].router.counts().last_backup_ms > 0);
}

#[test]
fn a_node_without_a_majority_or_without_room_serves_no_backup() {
    let mut cluster = Cluster::new(3);
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    cluster.nodes.get_mut(&follower).unwrap().set_room(0);
    cluster.run_ms(10);
    assert_eq!(error(&step(&mut cluster, follower, 1, BackupStep::Begin)).0, ErrorKind::DiskFull);
    for other in cluster.nodes.keys().copied().filter(|&it| it != leader).collect::<Vec<_>>() {
        cluster.kill(other);
    }
    cluster.run_ms(300);
    assert_eq!(error(&step(&mut cluster, leader, 1, BackupStep::Begin)).0, ErrorKind::NoLeader);
    for later in [BackupStep::Read(0), BackupStep::Finish] {
        assert_eq!(error(&step(&mut cluster, leader, 1, later)).0, ErrorKind::Refused);
    }
}

#[test]
fn backups_are_limited_and_end_with_their_connection_or_when_idle() {
    let mut cluster = Cluster::new(1);
    let node = cluster.leader().unwrap();
    let mut begin = |connection| step(&mut cluster, node, connection, BackupStep::Begin);
    (1..=4).for_each(|connection| assert_eq!(begin(connection), Reply::Done));
    assert_eq!(error(&begin(5)).0, ErrorKind::Busy);
    cluster.input(node, Input::ConnectionClosed { connection: 1 });
    assert_eq!(step(&mut cluster, node, 5, BackupStep::Begin), Reply::Done);
    cluster.now_ms += 600_000;
    cluster.run_ms(10);
    assert_eq!(error(&step(&mut cluster, node, 5, BackupStep::Read(0))).0, ErrorKind::Refused);
    assert_eq!(step(&mut cluster, node, 6, BackupStep::Begin), Reply::Done);
}

#[test]
fn up_to_sixteen_reads_of_a_backup_may_be_in_flight() {
    let mut cluster = Cluster::new(1);
    let node = cluster.leader().unwrap();
    assert_eq!(step(&mut cluster, node, 1, BackupStep::Begin), Reply::Done);
    cluster.run_ms(100);

    let read = |offset| cluster.send(node, 1, Request::Backup(BackupStep::Read(offset)));
    let mut reads = Vec::from_iter((0..17).map(read));
    assert_eq!(error(&cluster.wait_for(reads.pop().unwrap())).0, ErrorKind::Invalid);
    for (read, offset) in reads.into_iter().zip(0..) {
        let reply = cluster.wait_for(read);
        assert!(matches!(&reply, Reply::Backup(chunk) if !chunk.bytes.is_empty()));
        assert_eq!(reply, step(&mut cluster, node, 1, BackupStep::Read(offset)));
    }
}
