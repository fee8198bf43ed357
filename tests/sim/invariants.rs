//! What must hold after every turn of a node, whatever has failed.

use std::collections::{BTreeMap, BTreeSet};

use raftcache::raft::{DiskWrite, Entry, Message, NodeId};
use raftcache::replica::group::{Input, PeerMessage, SnapshotReport};
use raftcache::wal::Disk;

use super::late_log::LateLog;
use super::logs::Logs;
use super::node::{CrashPoint, Machine, Process, StateFault};
use super::plan::{Plan, SECOND};
use super::trace::Trace;

/// The largest number of inputs and jobs that may wait at a node.
const QUEUE_LIMIT: usize = 5_000;

/// The largest memory of a key-value state.
const MEMORY_LIMIT_BYTES: u64 = 1 << 20;

/// What a node looked like after its last turn.
#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    term: u64,
    commit: u64,
    applied: u64,
    last: u64,
    log_time_ms: u64,
}

impl Seen {
    /// Checks that a turn has undone nothing but uncommitted entries.
    fn check_follows(&self, before: &Self, name: &str, trace: &mut Trace) {
        assert!(self.term >= before.term, "{name}: the term decreases");
        assert!(self.commit >= before.commit, "{name}: the commit index decreases");
        assert!(self.applied >= before.applied, "{name}: the applied index decreases");
        assert!(self.applied <= self.commit, "{name}: applied an entry that is not committed");
        assert!(self.log_time_ms >= before.log_time_ms, "{name}: log time decreases");

        if self.last < before.last {
            assert!(self.last >= before.commit, "{name}: committed entries were cut off");
            trace.count("truncations");
        }
    }
}

#[derive(Default)]
pub struct Invariants {
    /// The leader of each term.
    leaders: BTreeMap<u64, NodeId>,
    pub logs: Logs,
    /// The state hash at each index.
    states: BTreeMap<u64, u64>,
    seen: BTreeMap<usize, Seen>,
    /// The number of voters, and a hash of the members, at the newest index.
    voters: usize,
    members: u64,
    /// The highest commit index of any node.
    pub commit: u64,
    /// The largest size that the data set has had on any node.
    peak_data_bytes: u64,
    /// The time until which each machine was suspended.
    paused_until: BTreeMap<usize, u64>,
    /// The time at which each machine last took a snapshot.
    last_snapshots: BTreeMap<usize, u64>,
    late_logs: BTreeMap<usize, LateLog>,
    /// The machines on which a sync may fail.
    failing: BTreeSet<usize>,
}

fn files(machine: &Machine) -> Vec<(String, usize)> {
    let names = machine.disk.list().unwrap();
    let size = |name: &String| machine.disk.content(name).unwrap().len();
    names.into_iter().map(|name| (name.clone(), size(&name))).collect()
}

impl Invariants {
    pub fn started(&mut self, number: usize, machine: &Machine) {
        let Some(process) = &machine.process else { return };
        let raft = process.raft();
        if !machine.is_copy {
            self.logs.started(raft.id(), &process.recovered);
        }

        self.seen.insert(
            number,
            Seen {
                term: raft.term().0,
                applied: raft.applied().index.0,
                last: raft.last().index.0,
                ..Seen::default()
            },
        );
    }

    pub fn ended(&mut self, number: usize) {
        self.failing.remove(&number);
    }

    /// Notes that the next syncs of a machine may fail.
    pub fn expect_failed_sync(&mut self, number: usize) {
        self.failing.insert(number);
    }

    pub fn may_fail_sync(&self, number: usize) -> bool {
        self.failing.contains(&number)
    }

    /// Notes that a machine is suspended until this time.
    pub fn note_pause(&mut self, number: usize, until: u64) {
        let paused_until = self.paused_until.entry(number).or_default();
        *paused_until = until.max(*paused_until);
    }

    /// Whether a machine was suspended after this time.
    pub fn was_paused(&self, number: usize, since: u64) -> bool {
        self.paused_until.get(&number).is_some_and(|&until| until >= since)
    }

    /// Fails the test if a node stops serving without a reason.
    pub fn fault(&mut self, number: usize, machine: &Machine, fault: Option<String>) {
        let has_reason = machine.state_fault != StateFault::None || machine.is_copy;
        if !has_reason && let Some(fault) = fault {
            panic!("n{} (damaged: {}): {fault}", number + 1, machine.damaged);
        }
    }

    /// The crash point that a node reaches when it sends this message. `None` if no other node
    /// relies on the message.
    pub fn crash_point_of(message: &PeerMessage) -> Option<CrashPoint> {
        let PeerMessage::Raft { envelope, .. } = message else { return None };
        match envelope.message {
            Message::RequestVote(_) => Some(CrashPoint::Vote),
            Message::VoteResponse(answer) => answer.granted.then_some(CrashPoint::Vote),
            Message::AppendResponse(_) => Some(CrashPoint::Acknowledgement),
            _ => None,
        }
    }

    /// Whether the message asks another node to start an election.
    pub fn is_transfer_request(message: &PeerMessage) -> bool {
        let PeerMessage::Raft { envelope, .. } = message else { return false };
        matches!(envelope.message, Message::TimeoutNow)
    }

    pub fn check_vote(&mut self, message: &PeerMessage) {
        let PeerMessage::Raft { envelope, .. } = message else { return };
        let vote = match &envelope.message {
            Message::RequestVote(_) => envelope.from,
            Message::VoteResponse(answer) if answer.granted => envelope.to,
            _ => return,
        };
        self.logs.check_vote(envelope.from, envelope.term.0, vote);
    }

    pub fn snapshot(&mut self, number: usize, input: &Input, now: u64, trace: &mut Trace) {
        match input {
            Input::Snapshot(SnapshotReport::Written { .. }) => {
                trace.count("snapshots taken");
                self.late_logs.entry(number).or_default().on_snapshot_written();
                let before = self.last_snapshots.insert(number, now);
                if before.is_some_and(|before| now - before < SECOND) {
                    trace.count("snapshots within a second");
                }
            }
            Input::Snapshot(SnapshotReport::NotWritten { .. }) => {
                self.late_logs.entry(number).or_default().on_snapshot_failed(now);
            }
            Input::Snapshot(SnapshotReport::Complete { .. }) => trace.count("snapshots received"),
            Input::Snapshot(SnapshotReport::NotReceived(_) | SnapshotReport::NoSpace(_)) => {
                trace.count("refused snapshots");
            }
            _ => {}
        }
    }

    /// Checks a write that a node sends to its disk.
    pub fn writes(&mut self, number: usize, node: NodeId, write: &DiskWrite) {
        let log_time_ms = self.seen.get(&number).map_or(0, |seen| seen.log_time_ms);
        self.logs.check_write(node, write, log_time_ms);
    }

    /// The last index that the node had applied at its last turn.
    pub fn applied(&self, number: usize) -> u64 {
        self.seen.get(&number).map_or(0, |seen| seen.applied)
    }

    /// Checks a node after a turn.
    pub fn check_turn(
        &mut self,
        number: usize,
        machine: &Machine,
        plan: &Plan,
        now: u64,
        trace: &mut Trace,
    ) {
        let Some(process) = &machine.process else { return };
        let raft = process.raft();
        let now_seen = Seen {
            term: raft.term().0,
            commit: raft.commit().0,
            applied: raft.applied().index.0,
            last: raft.last().index.0,
            log_time_ms: process.router.group().fsm().log_time_ms(),
        };
        let before = self.seen.insert(number, now_seen).unwrap_or_default();

        let log_ms = now_seen.log_time_ms % 100_000_000;
        let numbers = [number as u64, now_seen.term, now_seen.last, now_seen.commit, log_ms];
        trace.record(now, "turn", &numbers);

        let name = &machine.name;
        now_seen.check_follows(&before, name, trace);
        self.commit = self.commit.max(now_seen.commit);

        if process.leads() {
            let leader = raft.id();
            match self.leaders.insert(now_seen.term, leader) {
                Some(known) => assert_eq!(known, leader, "two leaders of term {}", now_seen.term),
                None => trace.count("elections"),
            }
            if now_seen.commit > before.commit && raft.durable_index() < raft.commit() {
                trace.count("commits before the own disk");
            }
        }

        if now_seen.applied != before.applied && machine.state_fault == StateFault::None {
            self.compare_states(process, name, trace);
        }
        self.peak_data_bytes =
            self.peak_data_bytes.max(process.router.group().fsm().memory_bytes());
        self.check_resources(machine, process, plan, trace);
        self.check_disk(number, machine, process, plan, now);
        if let Some(volume) = plan.volume {
            volume.check_room_for_snapshots(machine, process, plan);
        }
    }

    /// Checks that a node's queues, data set and log stay within their limits.
    fn check_resources(
        &self,
        machine: &Machine,
        process: &Process,
        plan: &Plan,
        trace: &mut Trace,
    ) {
        let name = &machine.name;
        let raft = process.raft();
        let fsm = process.router.group().fsm();

        let jobs = process.journal.as_ref().map_or(0, |journal| journal.queue.len())
            + process.snapshots.as_ref().map_or(0, |snapshots| snapshots.queue.len());
        assert!(process.inbox.len() + jobs < QUEUE_LIMIT, "{name}: too many inputs and jobs wait");

        let limit = if plan.has_bulk_load { 20 << 20 } else { MEMORY_LIMIT_BYTES };
        assert!(fsm.memory_bytes() < limit, "{name}: the state takes too much memory");
        if let Some(load) = plan.load
            && let Some(hard_limit_bytes) = load.hard_limit_bytes()
        {
            let bytes = process.router.counts().peak_memory_bytes;
            assert!(
                bytes <= hard_limit_bytes,
                "{name}: the data set has taken {bytes} bytes, more than the ceiling of {hard_limit_bytes}"
            );
            if load.memory.is_some_and(|limit| fsm.memory_bytes() > limit.bytes * 9 / 10) {
                trace.count("turns with a full cache");
            }
        }

        let log_bytes = raft.memory_bytes();
        // Nothing slows down a leader for a node that applies entries more slowly than they arrive,
        // as one does that waits for the worker of long calls.
        // A node on an old copy applies nothing, so it keeps what it has read from its journal.
        let is_slow = plan.applies_slowly || plan.has_collections || plan.load.is_some();
        // After a start, a node may need several turns to apply its journal, and takes entries meanwhile.
        let may_wait = |entry: &&Entry| {
            is_slow
                || machine.is_copy
                || raft.is_replaying()
                || entry.id.index <= process.replays_until
        };
        let unapplied = raft.peek_committed().take_while(may_wait);
        let most = plan.log_limit_bytes() + unapplied.map(Entry::size).sum::<usize>();
        assert!(
            log_bytes < most,
            "{name}: the log takes {log_bytes} bytes in memory, more than {most}"
        );
    }

    /// Checks that a node's files stay within the manual's formula.
    fn check_disk(
        &mut self,
        number: usize,
        machine: &Machine,
        process: &Process,
        plan: &Plan,
        now: u64,
    ) {
        let used_bytes = machine.disk.used_bytes();
        let is_busy = process.snapshots.as_ref().is_some_and(|thread| thread.reports.is_some());
        let late_log = self.late_logs.entry(number).or_default();
        late_log.on_turn(now, used_bytes, is_busy);

        let mut limit_bytes = plan.disk_limit_bytes(self.peak_data_bytes);
        if !plan.faults.is_empty() && !plan.has_bulk_load {
            limit_bytes += late_log.bytes();
        }
        assert!(
            used_bytes < limit_bytes,
            "{}: the disk holds more than {limit_bytes} bytes: {:?}",
            machine.name,
            files(machine)
        );
    }

    fn compare_states(&mut self, process: &Process, name: &str, trace: &mut Trace) {
        let raft = process.raft();
        let fsm = process.router.group().fsm();
        let index = raft.applied().index.0;
        assert_eq!(
            index,
            fsm.applied(),
            "{name}: consensus and the state machine have applied different indexes"
        );

        let mut members = Vec::new();
        raft.applied_membership().encode(&mut members);
        let members = u64::from(crc32fast::hash(&members));
        let state = fsm.state_hash(members);
        let known = *self.states.entry(index).or_insert(state);
        assert_eq!(
            known, state,
            "{name}: the state at index {index} differs from that of other nodes"
        );

        let newest = self.states.last_key_value().is_some_and(|(&newest, _)| newest == index);
        if newest && members != self.members {
            let voters = raft.applied_membership().voters().count();
            if voters > self.voters {
                trace.count("promotions");
            }
            if voters < self.voters {
                trace.count("removals");
            }
            trace.count("membership changes");
            self.members = members;
            self.voters = voters;
        }
    }
}
