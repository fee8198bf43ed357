//! A snapshot is checked as it is written, and loaded only after the old keys are dropped.

use raftcache::fsm::{Action, Fsm, Limits, Proposal, SnapshotProgress};
use raftcache::raft::{EntryId, Membership, SnapshotMeta};
use raftcache::replica::group::{SnapshotJob, SnapshotReport};
use raftcache::replica::storage::SnapshotWorker;
use raftcache::request::{Availability, BackupStep, Batch, Command, ErrorKind, Key, Request};
use raftcache::wal::{Disk, StdDisk};

use crate::cluster::{CLUSTER, Cluster};
use crate::members::settled;
use crate::{all_agree, error, get, set, stale, value, with_small_journals};

#[test]
fn a_follower_holds_no_old_keys_and_does_not_lead_while_it_loads() {
    let mut cluster = with_small_journals(3);
    cluster.run_ms(200);
    let [leader, late, third] = cluster.roles();
    cluster.call(leader, 1, set("k", "old"));
    cluster.run_ms(200);
    cluster.cut(leader, late);
    (0..300).for_each(|_| _ = cluster.call(leader, 1, set("k", "new")));
    cluster.nodes.get_mut(&late).unwrap().files.loads_slowly = true;
    cluster.cut_links.clear();
    cluster.run_until("the snapshot", |cluster| cluster.raft(late).is_loading());
    cluster.run_until("its acknowledgement", |cluster| !cluster.raft(leader).needs_snapshot(late));
    assert!(!cluster.raft(leader).is_serving(late), "the leader would compact its log");
    let availability = |it: &Cluster| it.nodes[&late].router.availability(it.now().time);
    assert!(cluster.nodes[&late].router.group().fsm().find(&Key::new("k")).is_none());
    assert_eq!(value(&cluster.call(late, 1, get("k"))).as_deref(), Some("new"));
    let waiting = cluster.send(late, 2, stale("k"));

    cluster.kill(leader);
    cluster.paused.insert(third);
    for _ in 0..2000 {
        cluster.run_ms(1);
        assert_eq!(cluster.raft(late).role().name(), "follower");
        assert_eq!(availability(&cluster), Availability::Loading);
    }
    cluster.paused.clear();
    cluster.run_until("its vote", |cluster| cluster.leader() == Some(third));
    cluster.nodes.get_mut(&late).unwrap().files.loads_slowly = false;
    assert_eq!(value(&cluster.wait_for(waiting)).as_deref(), Some("new"));
    cluster.run_until("it to serve", |cluster| availability(cluster) == Availability::Serving);
    all_agree(&mut cluster);
}

#[test]
fn a_snapshot_with_a_damaged_item_gets_no_file() {
    for (size, flipped) in [(1, 0), (1, 1), (300, 1), (5000, 0), (5000, 1)] {
        let [(head, _), (_, piece)] = [0, flipped].map(|bit| {
            let (mut fsm, mut value) = (Fsm::new(Limits::default()), vec![0; size]);
            value[size / 2] = bit;
            let batch = Batch::of(Command::set(Key::new("k"), value));
            fsm.apply(1, &Proposal { stamp_ms: 1, action: Action::Run { batch, session: None } });
            (Box::new(fsm.begin_snapshot()), fsm.next_snapshot_piece(10))
        });
        let SnapshotProgress::Piece(piece) = piece else { panic!("{piece:?}") };
        let temp = tempfile::tempdir().unwrap();
        let disk = StdDisk::open(temp.path()).unwrap();
        let (mut worker, mut said) = (SnapshotWorker::new(disk.clone(), CLUSTER), None);
        let last = EntryId::new(1, 1);
        let meta = SnapshotMeta { last, membership: Membership::default() };
        let begin = SnapshotJob::Begin { meta, head };
        for job in [begin, SnapshotJob::Piece(piece), SnapshotJob::Finish(last.index)] {
            worker.run_job(job, &mut |report| said = Some(report)).unwrap();
        }
        assert_eq!(matches!(said, Some(SnapshotReport::Damaged(_))), flipped == 1, "{size}");
        assert_eq!(disk.list().unwrap().iter().any(|it| it.starts_with("snap")), flipped == 0);
    }
}

#[test]
fn a_node_that_finds_a_damaged_item_serves_no_backup_and_gets_the_state_of_another() {
    for role in [0, 1] {
        let mut cluster = settled(3);
        let node = cluster.roles()[role];
        cluster.call(node, 1, set("k", "v"));
        cluster.expects_faults = true;
        cluster.nodes.get_mut(&node).unwrap().files.finds_damage = true;
        cluster.call(node, 1, Request::Backup(BackupStep::Begin));
        cluster.run_until("the fault", |cluster| cluster.faults.contains_key(&node));
        let reply = cluster.call(node, 1, Request::Backup(BackupStep::Read(0)));
        assert_eq!(error(&reply).0, ErrorKind::NotServing);
        cluster.run_until("the repair", |cluster| cluster.faults.is_empty());
        assert_eq!(cluster.nodes[&node].files.received, 1);
        assert_eq!(value(&cluster.call(node, 1, get("k"))).as_deref(), Some("v"));
    }
}
