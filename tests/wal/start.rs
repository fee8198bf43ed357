//! A start keeps only the end of a long log in memory, but knows at once what the whole log decides.

use raftcache::fsm::{Action, Proposal};
use raftcache::raft::{
    DiskWrite, Entry, EntryId, HardState, Index, Membership, NodeId, Payload, Term, WriteSeq,
};
use raftcache::replica::storage::backup;
use raftcache::request::security::{LoginMode, PasswordHash};
use raftcache::request::{Batch, Command, SecurityChange};
use raftcache::util::format::Format;
use raftcache::wal::Wal;

use crate::faulty_disk::FaultyDisk;
use crate::node::{NEVER, NODE, Node, key, member, value, wal_config};

/// The number of writes in each log. They are twenty times as large as the window.
const WRITES: u64 = 100;

fn command(action: Action) -> Payload {
    Payload::Command(Proposal { stamp_ms: 1, action }.encode())
}

/// A directory whose log has the `decisive` entry, and then many writes. The last `uncommitted` of them
/// aren't known to be committed. Returns the last entry too.
fn directory(decisive: Payload, uncommitted: u64) -> (FaultyDisk, EntryId) {
    let disk = FaultyDisk::default();
    drop(Node::open(&disk, NEVER));
    let (mut wal, _) = Wal::open(disk.clone(), wal_config()).unwrap();

    let set = |number| {
        let batch = Batch::of(Command::set(key(number), value(number)));
        command(Action::Run { batch, session: None })
    };
    let commit = Index(wal.last().index.0 + 1 + WRITES - uncommitted);
    for payload in [decisive].into_iter().chain((0..WRITES).map(set)) {
        let id = EntryId::new(1, wal.last().index.0 + 1);
        let hard_state = HardState { term: Term(1), vote: None, commit: commit.min(id.index) };
        let entries = vec![Entry { id, payload }];
        let seq = WriteSeq(id.index.0);
        wal.write_and_sync(&[DiskWrite { seq, hard_state, base: None, entries }]).unwrap();
    }
    (disk, wal.last())
}

/// Opens a node, and checks that most of its log has stayed on the disk.
fn open(disk: &FaultyDisk) -> Node {
    let node = Node::open(disk, NEVER);
    let raft = node.router.group().raft();
    assert!(raft.is_replaying() && raft.memory_bytes() <= wal_config().window_bytes);
    node
}

/// Three voters, of which only this node runs.
fn three_voters() -> Payload {
    let mut membership = Membership::default();
    for (id, name) in [(NODE, "a"), (NodeId(2), "b"), (NodeId(3), "c")] {
        membership.insert(id, member(name));
    }
    Payload::Membership(membership)
}

#[test]
fn a_long_log_is_applied_through_a_small_window() {
    let (disk, last) = directory(Payload::Noop, 0);
    let mut node = open(&disk);
    assert_eq!(node.router.group().raft().last(), last);

    while node.router.group().raft().is_replaying() {
        node.run_ms(1);
        assert!(node.router.group().raft().peek_committed().count() < 20);
    }
    for number in 0..WRITES {
        assert_eq!(node.get(number), Some(value(number)));
    }
}

/// Otherwise the node would take itself for the only voter, and would lead.
#[test]
fn a_membership_beyond_the_window_counts_before_the_first_turn() {
    let (disk, _) = directory(three_voters(), 0);
    let mut node = open(&disk);
    assert_eq!(node.router.group().raft().membership().voters().count(), 3);

    node.run_ms(2000);
    assert_eq!(node.router.group().raft().leader(), None);
    assert_eq!(node.router.group().fsm().keys(), WRITES);
}

#[test]
fn a_password_beyond_the_window_counts_before_the_first_turn() {
    let change = SecurityChange::administrator("default", PasswordHash::of(b"secret"));
    let (disk, _) = directory(command(Action::Secure { change, by: None }), 0);
    let mut node = open(&disk);
    assert_ne!(node.router.group().fsm().users().login_mode(), LoginMode::Required);

    for _ in 0..100 {
        assert_eq!(node.router.group().users().login_mode(), LoginMode::Required);
        node.run_ms(1);
    }
    assert_eq!(node.router.group().fsm().users().login_mode(), LoginMode::Required);
}

#[test]
fn a_format_beyond_the_window_counts_before_the_first_turn() {
    let (disk, _) = directory(Payload::Noop, 0);
    let node = open(&disk);
    assert_eq!(node.router.group().fsm().format(), Format::V1);
    assert_eq!(node.router.group().raft().format(), Some(Format::NEWEST));
}

#[test]
fn entries_beyond_the_stored_commit_index_stay_in_memory_and_only_recover_applies_them() {
    let (disk, last) = directory(three_voters(), 40);
    let mut node = Node::open(&disk, NEVER);
    assert!(node.router.group().raft().is_replaying());

    node.run_ms(2000);
    let group = node.router.group();
    assert_eq!(group.fsm().keys(), WRITES - 40);
    assert_eq!((group.raft().unapplied().count(), group.raft().last()), (40, last));

    drop(node);
    assert_eq!(backup::plant_journal(&disk, wal_config()).unwrap().keys(), WRITES);
}
