//! A node that starts with only the end of its log in memory.

use raftcache::raft::message::RequestVote;
use raftcache::raft::{
    Config, EntriesOnDisk, Entry, EntryId, Envelope, Fetch, HardState, Index, Message, Payload,
    Raft, Recovered, SnapshotMeta, Term, Time,
};

use super::harness::{initial_snapshot, n};

fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    indexes.map(|index| Entry { id: EntryId::new(1, index), payload: Payload::Noop }).collect()
}

fn snapshot(index: u64) -> SnapshotMeta {
    SnapshotMeta { last: EntryId::new(1, index), ..initial_snapshot(&[n(1), n(2), n(3)], &[]) }
}

/// A follower with a snapshot at 10, and 100 committed entries, none of which is in memory.
fn start() -> Raft {
    let recovered = Recovered {
        hard_state: HardState { term: Term(1), vote: None, commit: Index(100) },
        snapshot: Some(snapshot(10)),
        on_disk: Some(EntriesOnDisk::new(EntryId::new(1, 100), Vec::new())),
        entries: Vec::new(),
    };
    Raft::new(Config::new(n(1), 1), recovered, Time::ZERO)
}

fn take_fetch(raft: &mut Raft) -> Fetch {
    assert_eq!(raft.wake_at(), Time::ZERO);
    raft.ready(Time::ZERO).fetch.pop().expect("a fetch")
}

fn answer(raft: &mut Raft, fetch: Fetch, up_to: u64) {
    let prev = EntryId::new(1, fetch.from.0 - 1);
    raft.entries_read(Time::ZERO, fetch, Some((prev, entries(fetch.from.0..=up_to))));
}

fn apply_all(raft: &mut Raft) -> Vec<Entry> {
    std::iter::from_fn(|| raft.next_committed()).collect()
}

#[test]
fn a_node_votes_by_its_whole_log_before_it_has_applied_it() {
    // This is after the promise that each node keeps at its start.
    let now = Time::from_millis(10_000);
    for (last, is_granted) in [(99, false), (100, true)] {
        let mut raft = start();
        let request = RequestVote { last: EntryId::new(1, last), transfer: false };
        let message = Message::RequestVote(request);
        raft.receive(now, Envelope { from: n(2), to: n(1), term: Term(2), message });

        let vote = raft.ready(now).write.and_then(|write| write.hard_state.vote);
        assert_eq!(vote == Some(n(2)), is_granted, "{last}");
        assert!(raft.is_replaying());
    }
}

#[test]
fn entries_that_are_read_while_a_snapshot_replaces_the_state_are_not_applied() {
    let mut raft = start();
    let fetch = take_fetch(&mut raft);
    answer(&mut raft, fetch, 20);
    let outdated = take_fetch(&mut raft);

    assert!(raft.skip_to_snapshot(snapshot(50)));
    assert!(raft.ready(Time::ZERO).restore.is_some());
    answer(&mut raft, outdated, 60);
    assert_eq!(apply_all(&mut raft), []);

    let fetch = take_fetch(&mut raft);
    answer(&mut raft, fetch, 100);
    assert_eq!(apply_all(&mut raft), entries(51..=100));
    assert!(!raft.is_replaying() && raft.ready(Time::ZERO).fetch.is_empty());
}
