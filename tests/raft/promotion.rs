//! A learner becomes a voter only once it has said that it has loaded the data.

use raftcache::raft::message::{AppendResponse, HeartbeatResponse};
use raftcache::raft::{
    Config, EntryId, Envelope, HardState, Index, Message, Raft, Recovered, SnapshotMeta, Term, Time,
};

use super::harness::{initial_snapshot, n};

/// The only voter, whose log begins with a snapshot, and which has one learner.
struct Leader {
    raft: Raft,
    now_ms: u64,
    round: u64,
}

impl Leader {
    fn new() -> Self {
        let last = EntryId::new(1, 100);
        let snapshot = Some(SnapshotMeta { last, ..initial_snapshot(&[n(1)], &[n(2)]) });
        let hard_state = HardState { term: Term(1), vote: None, commit: last.index };
        let recovered = Recovered { hard_state, snapshot, ..Recovered::default() };
        let raft = Raft::new(Config::new(n(1), 1), recovered, Time::ZERO);

        let mut leader = Self { raft, now_ms: 0, round: 0 };
        leader.run_ms(100);
        assert_eq!(leader.raft.commit(), Index(101));
        leader
    }

    fn run_ms(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            let ready = self.raft.ready(Time::from_millis(self.now_ms));
            if let Some(write) = ready.write {
                self.raft.durable(write.seq);
            }
            for envelope in ready.messages {
                if let Message::Heartbeat(heartbeat) = envelope.message {
                    self.round = heartbeat.round;
                }
            }
        }
    }

    fn receive(&mut self, message: Message) {
        let envelope = Envelope { from: n(2), to: n(1), term: self.raft.term(), message };
        self.raft.receive(Time::from_millis(self.now_ms), envelope);
        self.run_ms(60);
    }

    fn acknowledge(&mut self, index: u64) {
        let accepted = AppendResponse::Accepted { matched: Index(index), received: Index(index) };
        self.receive(Message::AppendResponse(accepted));
    }

    fn answer_heartbeat(&mut self, index: u64, is_serving: bool) {
        let index = Index(index);
        self.receive(Message::HeartbeatResponse(HeartbeatResponse {
            round: self.round,
            matched: index,
            received: index,
            durable: index,
            has_room: true,
            is_serving,
        }));
    }

    fn has_promoted(&self) -> bool {
        self.raft.membership().is_voter(n(2))
    }
}

#[test]
fn a_learner_that_loads_its_snapshot_is_not_promoted() {
    let mut leader = Leader::new();
    leader.acknowledge(101);
    leader.answer_heartbeat(101, false);
    assert!(leader.raft.keeps_up(n(2), Time::from_millis(leader.now_ms)));
    assert!(!leader.has_promoted());

    leader.answer_heartbeat(101, true);
    assert!(leader.has_promoted());
}

/// The snapshot may have come from an earlier leader, so that this one knows nothing of it.
#[test]
fn a_response_from_before_the_snapshot_does_not_count() {
    for index_before in [0, 5] {
        let mut leader = Leader::new();
        leader.answer_heartbeat(index_before, true);
        leader.acknowledge(101);
        assert!(leader.raft.keeps_up(n(2), Time::from_millis(leader.now_ms)));
        assert!(!leader.has_promoted(), "{index_before}");

        leader.answer_heartbeat(101, true);
        assert!(leader.has_promoted(), "{index_before}");
    }
}
