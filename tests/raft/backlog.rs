//! Followers that apply entries more slowly than they arrive.

use std::collections::BTreeSet;
use std::time::Duration;

use raftcache::raft::message::Append;
use raftcache::raft::{
    Config, Entry, EntryId, Envelope, HardState, Index, Message, NodeId, Payload, Raft, Recovered,
    Role, SnapshotMeta, Term, Time,
};

use super::harness::{initial_snapshot, n};

/// The bytes of entries at which a node accepts no more, and the most that one append adds to that.
const LIMIT_BYTES: usize = 8000;
const APPEND_BYTES: usize = 500;

const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn start(id: NodeId, entries: Vec<Entry>) -> Raft {
    let config = Config {
        log_tail_bytes: LIMIT_BYTES / 2,
        backlog_bytes: LIMIT_BYTES / 2,
        disk_lag_bytes: LIMIT_BYTES / 2,
        append_bytes: APPEND_BYTES,
        inflight_bytes: 4 * APPEND_BYTES,
        ..Config::new(id, id.0 as u64)
    };
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    let snapshot = Some(initial_snapshot(&VOTERS, &[]));
    Raft::new(config, Recovered { hard_state, snapshot, on_disk: None, entries }, Time::ZERO)
}

/// The first entries of term 1, each with a command of 100 bytes.
fn commands(count: u64) -> Vec<Entry> {
    let payload = Payload::Command(vec![0; 100].into());
    (1..=count)
        .map(|index| Entry { id: EntryId::new(1, index), payload: payload.clone() })
        .collect()
}

/// Three voters whose disks and links take no time. The third one is slow.
struct Trio {
    rafts: [Raft; 3],
    /// The entries that the first node has written.
    journal: Vec<Entry>,
    down: BTreeSet<NodeId>,
    /// The third node applies an entry each time this many milliseconds have passed.
    slow_entry_ms: u64,
    now_ms: u64,
}

impl Trio {
    /// Starts the nodes, and waits until the first one leads. Only it has these entries.
    fn new(entries: Vec<Entry>, down: &[NodeId]) -> Self {
        let rafts = [start(n(1), entries.clone()), start(n(2), vec![]), start(n(3), vec![])];
        let down = down.iter().copied().collect();
        let mut trio = Self { rafts, journal: entries, down, slow_entry_ms: 10, now_ms: 0 };
        while !trio.rafts.iter().any(|raft| matches!(raft.role(), Role::Leader(_))) {
            trio.run_one_ms();
        }
        for _ in 0..100 {
            let now = trio.now();
            trio.rafts.iter_mut().for_each(|raft| _ = raft.transfer_leadership(now, n(1)));
            trio.run_one_ms();
        }
        assert_eq!(trio.rafts[0].leader(), Some(n(1)));
        trio
    }

    fn now(&self) -> Time {
        Time::from_millis(self.now_ms)
    }

    fn run_one_ms(&mut self) {
        self.now_ms += 1;
        let (now, mut messages) = (self.now(), Vec::new());
        for raft in self.rafts.iter_mut().filter(|raft| !self.down.contains(&raft.id())) {
            let ready = raft.ready(now);
            messages.extend(ready.messages);
            if let Some(write) = ready.write {
                raft.durable(write.seq);
                self.journal.extend(write.entries.into_iter().filter(|_| raft.id() == n(1)));
            }
            for fetch in ready.fetch {
                let first = fetch.from.0 as usize - 1;
                let prev = first.checked_sub(1).map_or(EntryId::ZERO, |at| self.journal[at].id);
                let entries = self.journal[first..fetch.to.0 as usize].iter().take(4);
                raft.entries_read(now, fetch, Some((prev, entries.cloned().collect())));
            }
            if raft.id() != n(3) {
                while raft.next_committed().is_some() {}
            } else if self.now_ms.is_multiple_of(self.slow_entry_ms) {
                raft.next_committed();
            }
        }
        for envelope in messages.into_iter().filter(|it| !self.down.contains(&it.to)) {
            self.rafts[envelope.to.0 as usize - 1].receive(now, envelope);
        }
    }

    /// Proposes a command in each millisecond, as far as the leader takes them. Returns the most
    /// bytes that the slow node has had in memory.
    fn run_under_load(&mut self, millis: u64) -> usize {
        let mut peak_bytes = 0;
        for _ in 0..millis {
            self.rafts[0].propose(vec![0; 100].into()).ok();
            self.run_one_ms();
            peak_bytes = peak_bytes.max(self.rafts[2].memory_bytes());
        }
        peak_bytes
    }
}

#[test]
fn a_slow_follower_holds_a_bounded_backlog_and_does_not_delay_the_majority() {
    let mut trio = Trio::new(Vec::new(), &[]);
    let peak_bytes = trio.run_under_load(3000);
    assert!((LIMIT_BYTES..LIMIT_BYTES + 2 * APPEND_BYTES).contains(&peak_bytes), "{peak_bytes}");
    assert!(trio.rafts[0].commit() > Index(2990), "{:?}", trio.rafts[0]);
    assert!(trio.rafts[0].silence_of(n(3), trio.now()) < Duration::from_millis(50));

    trio.slow_entry_ms = 1;
    (0..3000).for_each(|_| trio.run_one_ms());
    assert_eq!(trio.rafts[2].applied(), trio.rafts[0].last());
}

/// Left to its retries, the leader would let the follower run out of entries again and again.
#[test]
fn commits_go_at_the_pace_of_a_slow_follower_that_the_majority_needs() {
    let mut trio = Trio::new(Vec::new(), &[]);
    trio.down.insert(n(2));
    trio.slow_entry_ms = 3;
    let term = trio.rafts[0].term();
    let peak_bytes = trio.run_under_load(3000);
    assert!(peak_bytes < LIMIT_BYTES + 2 * APPEND_BYTES, "{peak_bytes}");
    assert!(trio.rafts[2].applied().index > Index(990), "{:?}", trio.rafts[2]);
    assert_eq!((trio.rafts[0].term(), trio.rafts[0].leader()), (term, Some(n(1))));
}

#[test]
fn a_follower_with_a_full_backlog_votes() {
    let mut trio = Trio::new(Vec::new(), &[]);
    trio.slow_entry_ms = u64::MAX;
    trio.run_under_load(100);
    assert!(trio.rafts[2].last() < trio.rafts[1].last());
    trio.down.insert(n(1));
    while trio.rafts[1].leader() != Some(n(2)) {
        assert!(trio.now_ms < 3000, "{:?}", trio.rafts);
        trio.run_one_ms();
    }
}

/// None of these entries can be committed, and so leave memory, before the no-op behind them is.
#[test]
fn a_new_leader_commits_behind_more_uncommitted_entries_than_the_limit() {
    let mut trio = Trio::new(commands(200), &[n(2)]);
    (0..1000).for_each(|_| trio.run_one_ms());
    assert_eq!(trio.rafts[0].commit(), Index(201));
}

#[test]
fn a_follower_skips_only_forwards_and_only_to_an_entry_that_its_journal_has() {
    let snapshot =
        |index| SnapshotMeta { last: EntryId::new(1, index), ..initial_snapshot(&VOTERS, &[]) };
    let mut raft = start(n(3), Vec::new());
    let append = Append { prev: EntryId::ZERO, entries: commands(10), commit: Index(8) };
    let message = Message::Append(append);
    raft.receive(Time::ZERO, Envelope { from: n(1), to: n(3), term: Term(1), message });
    assert!(!raft.skip_to_snapshot(snapshot(6)), "the journal would delete its whole log");
    raft.ready(Time::ZERO);
    (0..3).for_each(|_| _ = raft.next_committed());
    assert!(!raft.skip_to_snapshot(snapshot(2)), "reads would go back in time");
    assert!(!raft.skip_to_snapshot(snapshot(9)), "the entry isn't known to be committed");

    assert!(raft.skip_to_snapshot(snapshot(6)));
    let ready = raft.ready(Time::ZERO);
    assert_eq!(ready.restore, Some(snapshot(6)));
    assert_eq!(ready.write.and_then(|write| write.base), Some(snapshot(6)));
    assert_eq!(raft.next_committed().map(|entry| entry.id.index), Some(Index(7)));
    assert_eq!(raft.last().index, Index(10), "acknowledged entries stay");
}

/// Otherwise deletes could use up the room for ticks before the next heartbeat tells the leader.
#[test]
fn a_follower_that_has_only_its_reserve_left_says_so_at_once() {
    for (reserved_bytes, has_to_report) in [(1000, false), (10_000, true)] {
        let mut raft = start(n(3), Vec::new());
        raft.set_grant(10_000, reserved_bytes, false);
        let append = Append { prev: EntryId::ZERO, entries: commands(1), commit: Index(0) };
        let message = Message::Append(append);
        raft.receive(Time::ZERO, Envelope { from: n(1), to: n(3), term: Term(1), message });

        let sent = raft.ready(Time::ZERO).messages;
        let is_report =
            |sent: &Envelope| sent.message == Message::Receiving { drops_entries: true };
        assert_eq!(sent.iter().any(is_report), has_to_report, "{sent:?}");
        assert_eq!(raft.last().index, Index(1), "the reserve still takes an entry");
    }
}
