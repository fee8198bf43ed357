//! Random messages, most of them impossible. No message may make a node panic. The numbers in them
//! are small, so that many messages are nearly valid.

use std::time::Duration;

use raftcache::raft::message::{
    Append, AppendResponse, Heartbeat, HeartbeatResponse, PreVote, PreVoteResponse, ReadIndex,
    ReadIndexResponse, RequestVote, VoteResponse,
};
use raftcache::raft::{
    Config, Entry, EntryId, Envelope, HardState, Index, Message, NodeId, Payload, Raft, ReadId,
    Recovered, Role, Term, Time,
};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::harness::{initial_snapshot, n};
use crate::tiers::few_or_all;

struct Generator(Xoshiro256PlusPlus);

impl Generator {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.random_range(0..limit)
    }

    fn flip(&mut self) -> bool {
        self.0.random_bool(0.5)
    }

    fn term(&mut self) -> Term {
        Term(self.below(6))
    }

    fn index(&mut self) -> Index {
        Index(if self.below(50) == 0 { u64::MAX - self.below(3) } else { self.below(12) })
    }

    fn id(&mut self) -> EntryId {
        EntryId { term: self.term(), index: self.index() }
    }

    fn entries(&mut self, prev: EntryId) -> Vec<Entry> {
        let mut last = prev;
        let count = self.below(4);
        (0..count)
            .map(|_| {
                last = match self.below(10) {
                    0 => self.id(),
                    1 => EntryId {
                        term: last.term.next(),
                        index: Index(last.index.0.wrapping_add(1)),
                    },
                    _ => EntryId { index: Index(last.index.0.wrapping_add(1)), ..last },
                };
                let payload = match self.below(4) {
                    0 => Payload::Membership(
                        initial_snapshot(&[n(1), n(2), n(3)], &[n(4)]).membership,
                    ),
                    _ => Payload::Noop,
                };
                Entry { id: last, payload }
            })
            .collect()
    }

    fn message(&mut self) -> Message {
        match self.below(13) {
            0 => Message::PreVote(PreVote { next_term: self.term(), last: self.id() }),
            1 => {
                let (next, granted) = (self.term(), self.flip());
                Message::PreVoteResponse(PreVoteResponse { next_term: next, granted })
            }
            2 => {
                let (last, transfer) = (self.id(), self.flip());
                Message::RequestVote(RequestVote { last, transfer })
            }
            3 => Message::VoteResponse(VoteResponse { granted: self.flip() }),
            4 | 5 => {
                let prev = self.id();
                let (entries, commit) = (self.entries(prev), self.index());
                Message::Append(Append { prev, entries, commit })
            }
            6 => {
                let (matched, received) = (self.index(), self.index());
                Message::AppendResponse(AppendResponse::Accepted { matched, received })
            }
            7 => {
                let (at, hint) = (self.index(), self.id());
                Message::AppendResponse(AppendResponse::Rejected { at, hint })
            }
            8 => {
                let (round, commit) = (self.below(5), self.index());
                let promise = Duration::from_millis(self.below(400));
                Message::Heartbeat(Heartbeat { round, commit, promise })
            }
            9 => {
                let (round, matched) = (self.below(5), self.index());
                let (received, durable) = (self.index(), self.index());
                Message::HeartbeatResponse(HeartbeatResponse {
                    round,
                    matched,
                    received,
                    durable,
                    has_room: self.below(2) == 0,
                    is_serving: self.below(2) == 0,
                })
            }
            10 => Message::ReadIndex(ReadIndex { id: ReadId(self.below(u64::MAX)) }),
            11 => {
                let (id, index) = (ReadId(self.below(u64::MAX)), self.index());
                Message::ReadIndexResponse(ReadIndexResponse { id, index })
            }
            _ if self.flip() => Message::TimeoutNow,
            _ => Message::Outdated,
        }
    }
}

/// Starts one of three nodes. If `leads`, it wins an election.
fn start_node(random: &mut Generator, leads: bool) -> Raft {
    let ids: Vec<NodeId> = (1..=3).map(n).collect();
    let count = random.below(5);
    let entry = |index| Entry { id: EntryId::new(1, index), payload: Payload::Noop };
    let entries = (1..=count).map(entry).collect();
    let hard_state =
        HardState { term: Term(1), vote: None, commit: Index(random.below(count + 1)) };
    let recovered = Recovered {
        hard_state,
        snapshot: Some(initial_snapshot(&ids, &[])),
        on_disk: None,
        entries,
    };
    let mut raft = Raft::new(Config::new(n(1), 7), recovered, Time::ZERO);
    let now = Time::from_millis(1000);
    if leads {
        let receive = |raft: &mut Raft, term, message| {
            raft.receive(now, Envelope { from: n(2), to: n(1), term: Term(term), message });
            take_turn(raft, now);
        };
        take_turn(&mut raft, now);
        let response = PreVoteResponse { next_term: Term(2), granted: true };
        receive(&mut raft, 1, Message::PreVoteResponse(response));
        receive(&mut raft, 2, Message::VoteResponse(VoteResponse { granted: true }));
        assert!(matches!(raft.role(), Role::Leader(_)), "{raft:?}");
    }
    raft
}

/// Performs all turns until there is nothing left to do. Writes complete at once.
fn take_turn(raft: &mut Raft, now: Time) {
    for _ in 0..20 {
        let ready = raft.ready(now);
        while raft.next_committed().is_some() {}
        raft.released_reads();
        for fetch in ready.fetch {
            raft.entries_read(now, fetch, None);
        }
        match ready.write {
            Some(write) => raft.durable(write.seq),
            None => return,
        }
    }
}

#[test]
fn no_message_makes_a_node_panic() {
    let mut faults = 0;
    for seed in 0..few_or_all(1000, 4000) {
        let mut random = Generator(Xoshiro256PlusPlus::seed_from_u64(seed));
        let mut raft = start_node(&mut random, seed % 2 == 0);
        let mut now = Time::from_millis(1000);
        for _ in 0..60 {
            let (from, message) = (n(u128::from(2 + random.below(4))), random.message());
            let term = match random.below(3) {
                0 => random.term(),
                _ => raft.term(),
            };
            raft.receive(now, Envelope { from, to: n(1), term, message });
            if random.flip() {
                let _ = raft.propose("x".into());
                raft.read();
            }
            take_turn(&mut raft, now);
            now = now + Duration::from_millis(random.below(100));
        }
        faults += usize::from(raft.fault().is_some());
    }
    assert!(
        (1..4000).contains(&faults),
        "some messages must contradict committed entries: {faults}"
    );
}
