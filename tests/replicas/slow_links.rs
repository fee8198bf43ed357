//! A link that is so slow that a chunk of a snapshot takes many seconds.

use std::time::Duration;

use raftcache::fsm::{Fsm, Limits};
use raftcache::raft::message::Heartbeat;
use raftcache::raft::{
    self, EntryId, Envelope, Index, Message, NodeId, Raft, Recovered, Term, Time,
};
use raftcache::replica::group::{Config, Group, Input, Now, PeerMessage, SnapshotMessage};
use raftcache::replica::router::Router;

/// If a chunk were requested again every second, the link would carry one more copy each time.
#[test]
fn a_chunk_on_a_slow_link_is_not_requested_again_and_again() {
    let (leader, follower) = (NodeId(1), NodeId(2));
    let now = |ms| Now { time: Time::from_millis(ms), wall_ms: ms };
    let raft = Raft::new(raft::Config::new(follower, 1), Recovered::default(), now(0).time);
    let group = Group::new(Config::new("b", 1 << 30), raft, Fsm::new(Limits::default()), None);
    let mut router = Router::new(group);
    let promise = Duration::from_millis(300);
    let message = Message::Heartbeat(Heartbeat { round: 1, commit: Index(0), promise });
    let envelope = Envelope { from: leader, to: follower, term: Term(1), message };
    let offer = SnapshotMessage::Offer { last: EntryId::new(1, 9), size_bytes: 1 << 30 };
    let from_leader = |message| Input::Peer { from: leader, message };
    let offer = || from_leader(PeerMessage::Snapshot(offer.clone()));
    let heartbeat = from_leader(PeerMessage::Raft { envelope, clock: None });
    let effects = router.turn([heartbeat, offer()].into_iter(), || now(1));
    let is_request = |(_, message): &&(NodeId, PeerMessage)| {
        matches!(message, PeerMessage::Snapshot(SnapshotMessage::RequestChunk { offset: 0, .. }))
    };
    let mut requests = effects.messages.iter().filter(is_request).count();
    for tick in 1..90 {
        // The leader has received no request in the meantime, and repeats its offer.
        let effects = router.turn((tick % 10 == 0).then(offer).into_iter(), || now(tick * 100));
        requests += effects.messages.iter().filter(is_request).count();
    }
    assert_eq!(requests, 1);
}
