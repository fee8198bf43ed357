//! The router of a cluster of one, for tests of the front end.

use std::time::Duration;

use raftcache::fsm::Fsm;
use raftcache::raft::{
    self, Entry, EntryId, HardState, Index, Member, Membership, NodeId, Payload, Raft, Recovered,
    Term, Time,
};
use raftcache::replica::group::{self, Group};
use raftcache::replica::router::Router;
use raftcache::util::format::{Format, Secret};

/// Creates the router on a state machine that has applied no entry. It serves no read before its
/// first turns, in which it becomes the leader.
pub fn lone_router(fsm: Fsm) -> Router {
    let node = NodeId(1);
    let member = Member {
        name: "a".to_owned(),
        peer_address: "a:2".to_owned(),
        client_address: "a:1".to_owned(),
        voter: true,
    };
    let mut membership = Membership::default();
    membership.insert(node, member);

    let format = Payload::Format { format: Format::NEWEST, secret: Some(Secret(5)) };
    let entries = vec![
        Entry { id: EntryId::new(1, 1), payload: Payload::Membership(membership) },
        Entry { id: EntryId::new(1, 2), payload: format },
    ];
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    let recovered = Recovered { hard_state, entries, ..Recovered::default() };
    let raft = Raft::new(raft::Config::new(node, 1), recovered, Time::ZERO);

    let request_timeout = Duration::from_secs(3600);
    let config = group::Config { request_timeout, ..group::Config::new("a", 1 << 30) };
    Router::new(Group::new(config, raft, fsm, None))
}
