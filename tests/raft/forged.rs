//! Messages that a node must handle safely, although a correct leader never sends most of them, and
//! others arrive too late. The tests create them by hand and pass them to one follower.

use raftcache::raft::message::{Append, PreVoteResponse};
use raftcache::raft::{
    Config, Entry, EntryId, Envelope, Fault, HardState, Index, Message, NodeId, Payload, Raft,
    Recovered, Role, SnapshotMeta, Term, Time,
};

use super::harness::{initial_snapshot, n};

/// A follower in term 2. Its disk has `count` entries of term 1.
fn follower(count: u64) -> Raft {
    follower_with(Config::new(n(1), 7), count)
}

fn follower_with(config: Config, count: u64) -> Raft {
    let ids: Vec<NodeId> = (1..=3).map(n).collect();
    let entries = (1..=count).map(|index| entry(1, index)).collect();
    let hard_state = HardState { term: Term(2), vote: None, commit: Index(0) };
    let recovered = Recovered {
        hard_state,
        snapshot: Some(initial_snapshot(&ids, &[])),
        on_disk: None,
        entries,
    };
    Raft::new(config, recovered, Time::ZERO)
}

fn entry(term: u64, index: u64) -> Entry {
    Entry { id: EntryId::new(term, index), payload: Payload::Noop }
}

fn append(prev: EntryId, entries: Vec<Entry>, commit: u64) -> Envelope {
    let append = Append { prev, entries, commit: Index(commit) };
    Envelope { from: n(2), to: n(1), term: Term(2), message: Message::Append(append) }
}

/// The leader has committed three entries, and its append shows that the follower has two of them.
/// The follower's third entry may come from an earlier leader, so it isn't committed yet.
#[test]
fn only_entries_that_agree_with_the_leader_are_committed() {
    let mut raft = follower(3);
    raft.receive(Time::ZERO, append(EntryId::new(1, 1), vec![entry(1, 2)], 3));
    assert_eq!(raft.commit(), Index(2));
    raft.receive(Time::ZERO, append(EntryId::new(1, 2), vec![entry(2, 3)], 3));
    assert_eq!((raft.commit(), raft.last()), (Index(3), EntryId::new(2, 3)));
}

/// A node that can't apply entries still stores them, but only a limited number, because they stay
/// in memory.
#[test]
fn a_node_that_applies_nothing_does_not_fill_its_memory() {
    let config = Config { log_tail_bytes: 1000, backlog_bytes: 2000, ..Config::new(n(1), 7) };
    let mut raft = follower_with(config, 3);
    raft.suspend();
    for _ in 0..100 {
        let last = raft.last();
        let payload = Payload::Command(vec![0; 200].into());
        let entry = Entry { id: EntryId::new(2, last.index.0 + 1), payload };
        raft.receive(Time::ZERO, append(last, vec![entry], last.index.0));
        if let Some(write) = raft.ready(Time::ZERO).write {
            raft.durable(write.seq);
        }
    }
    assert!((10..20).contains(&raft.last().index.0), "{raft:?}");
    assert_eq!(raft.durable_index(), raft.last().index);
}

/// While a disk hangs, each new leader and each new connection can send a window full of entries.
/// The node accepts only a limited number, and what consensus itself needs.
#[test]
fn a_disk_that_hangs_does_not_fill_the_memory() {
    let config = Config { disk_lag_bytes: 2000, ..Config::new(n(1), 7) };
    let mut raft = follower_with(config, 3);
    let mut writes = Vec::new();
    let mut send = |raft: &mut Raft, payload| {
        let last = raft.last();
        let entry = Entry { id: EntryId::new(2, last.index.0 + 1), payload };
        raft.receive(Time::ZERO, append(last, vec![entry], last.index.0));
        writes.extend(raft.ready(Time::ZERO).write);
    };
    let command = || Payload::Command(vec![0; 200].into());
    for _ in 0..100 {
        send(&mut raft, command());
    }
    let full = raft.last().index.0;
    assert!((10..20).contains(&full) && raft.memory_bytes() < 3000, "{raft:?}");
    send(&mut raft, Payload::Noop);
    assert_eq!(raft.last().index.0, full + 1);
    // The disk works again, so the node accepts more.
    for write in writes {
        raft.durable(write.seq);
    }
    let last = raft.last();
    let entry = Entry { id: EntryId::new(2, last.index.0 + 1), payload: command() };
    raft.receive(Time::ZERO, append(last, vec![entry], last.index.0));
    assert_eq!(raft.last().index.0, full + 2);
}

/// A follower with three entries that it knows to be committed.
fn follower_of_committed() -> Raft {
    let mut raft = follower(3);
    raft.receive(Time::ZERO, append(EntryId::new(1, 3), Vec::new(), 3));
    raft.ready(Time::ZERO);
    assert_eq!(raft.commit(), Index(3));
    raft
}

/// Checks that the node has stopped: its log doesn't change, and it sends nothing any more.
fn assert_stopped(mut raft: Raft, ours: EntryId, theirs: EntryId) {
    assert_eq!(raft.fault(), Some(Fault::Diverged { ours, theirs }));
    assert_eq!((raft.commit(), raft.last()), (Index(3), EntryId::new(1, 3)));
    raft.receive(Time::ZERO, append(EntryId::new(1, 3), vec![entry(2, 4)], 4));
    let ready = raft.ready(Time::from_millis(10_000));
    assert!(ready.messages.is_empty() && ready.write.is_none());
    assert_eq!(raft.next_committed(), None);
    assert_eq!((raft.commit(), raft.last()), (Index(3), EntryId::new(1, 3)));
}

/// A leader tries to replace a committed entry, so one of the two nodes has lost data. If this node
/// continued, acknowledged writes would be lost. So it stops, and the error names both entries.
#[test]
fn a_committed_entry_is_never_replaced() {
    let mut raft = follower_of_committed();
    raft.receive(Time::ZERO, append(EntryId::new(1, 1), vec![entry(2, 2), entry(2, 3)], 3));
    assert_stopped(raft, EntryId::new(1, 2), EntryId::new(2, 2));
}

/// A leader continues from an entry that differs from this node's committed one. An ordinary
/// rejection would be wrong, because the two logs can never agree.
#[test]
fn an_append_after_a_different_committed_entry_stops_the_node() {
    let mut raft = follower_of_committed();
    raft.receive(Time::ZERO, append(EntryId::new(2, 2), vec![entry(2, 3)], 3));
    assert_stopped(raft, EntryId::new(1, 2), EntryId::new(2, 2));
}

/// A leader only appends entries in its term. A message that would delete entries that it has sent
/// before isn't from it.
#[test]
fn a_leader_cannot_delete_entries_of_its_own_term() {
    let mut raft = follower(1);
    raft.receive(Time::ZERO, append(EntryId::new(1, 1), vec![entry(2, 2), entry(2, 3)], 1));
    raft.receive(Time::ZERO, append(EntryId::new(1, 1), vec![entry(1, 2)], 1));
    assert_eq!((raft.fault(), raft.last()), (None, EntryId::new(2, 3)));
}

/// A granted pre-vote for an earlier term arrives late. It doesn't count for the later term, so the
/// node doesn't become a candidate.
#[test]
fn a_pre_vote_for_an_earlier_term_does_not_count() {
    let mut raft = follower(1);
    let now = Time::from_millis(1000);
    raft.ready(now);
    assert!(matches!(raft.role(), Role::PreCandidate(_)), "{raft:?}");
    let answer = |next| Envelope {
        from: n(2),
        to: n(1),
        term: Term(1),
        message: Message::PreVoteResponse(PreVoteResponse { next_term: Term(next), granted: true }),
    };
    raft.receive(now, answer(2));
    assert!(matches!(raft.role(), Role::PreCandidate(_)), "{raft:?}");
    raft.receive(now, answer(3));
    assert!(matches!(raft.role(), Role::Candidate(_)), "{raft:?}");
}

/// Only the leader of the current term can make a node start an election in which promises don't
/// count. That leader gives up its lease first, but another one wouldn't.
#[test]
fn only_the_leader_of_the_current_term_can_ask_for_an_election() {
    let mut raft = follower(1);
    raft.receive(Time::ZERO, append(EntryId::new(1, 1), Vec::new(), 0));
    assert_eq!(raft.leader(), Some(n(2)));
    let asks = |from, term| Envelope {
        from: n(from),
        to: n(1),
        term: Term(term),
        message: Message::TimeoutNow,
    };
    for invalid in [asks(2, 1), asks(3, 2)] {
        raft.receive(Time::ZERO, invalid);
        assert_eq!((raft.term(), raft.leader()), (Term(2), Some(n(2))), "{raft:?}");
    }
    raft.receive(Time::ZERO, asks(2, 2));
    assert!(matches!(raft.role(), Role::Candidate(_)), "{raft:?}");
}

/// A snapshot arrives late: the node has its last entry, and has acknowledged later ones. The node
/// learns what is committed, and keeps its entries.
#[test]
fn a_snapshot_of_known_entries_deletes_nothing() {
    let mut raft = follower(3);
    raft.receive(Time::ZERO, append(EntryId::new(1, 3), Vec::new(), 0));
    let ids: Vec<NodeId> = (1..=3).map(n).collect();
    let meta = SnapshotMeta { last: EntryId::new(1, 2), ..initial_snapshot(&ids, &[]) };
    assert!(!raft.snapshot_received(Time::ZERO, Term(2), meta));
    let ready = raft.ready(Time::ZERO);
    assert!(ready.restore.is_none());
    assert_eq!((raft.commit(), raft.last()), (Index(2), EntryId::new(1, 3)));
    assert_eq!(raft.durable_index(), Index(3));
}
