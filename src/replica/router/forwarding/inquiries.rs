//! What a leader remembers about forwarded requests, so that a broken link costs only a pause.
//!
//! A node that has lost its link to the leader doesn't know which of its requests have arrived. It
//! may not simply send a write again, and without entries its own log doesn't show whether the
//! write has arrived. So it sends an [`Inquiry`], and the leader looks each request up. It keeps a
//! *record* of each request that has arrived, in which it later stores the reply:
//!
//! - *It has a record with a stored reply.* The leader repeats the reply.
//! - *It has a record without a reply.* The reply will take the path of the inquiry. If the request
//!   is a committed write whose deadline is near or past, the leader sends a [`COMMIT_NOTICE`].
//! - *It has no record.* The leader refuses the request, and won't execute it if it still arrives.
//!   So the node can send it again.
//!
//! The leader says nothing if it may have dropped the record, or has dropped the reply.
//!
//! The records also keep a pipeline free of holes. A request names the unanswered write that it
//! follows, and shares the fate of that write if it has no record, or a failure as its reply.
//!
//! Each forwarded request tells which earlier ones have ended, so there are usually only as many
//! records as requests in flight. They are dropped when the leader steps down.
//!
//! The leader remembers up to 262,144 requests and 16 MiB of replies for each node. Beyond that the
//! outcome stays unknown, because a wrong refusal would let a write take effect twice.

use std::collections::BTreeMap;
use std::time::Duration;

use super::id_map::IdMap;
use super::ids::Sender;
use crate::raft::NodeId;
use crate::replica::group::requests::deadlines::leader_busy;
use crate::replica::group::requests::fence::Fence;
use crate::replica::group::requests::pending::{is_logged_write, no_leader};
use crate::replica::group::{Forward, Inquiry, LeaderReply, Run};
use crate::request::{ErrorKind, Reply};

/// The answer to an inquiry which says that a write is committed, and that its reply will follow.
/// No forwarded request has this reply, because every node answers a ping itself.
pub const COMMIT_NOTICE: Reply = Reply::Pong;

/// A notice is sent from this long before the deadline of a write on, and lets the write wait at
/// least this long. Several inquiries fit into this time, so one of them may be lost.
pub const NOTICE_SPAN: Duration = Duration::from_millis(1300);

/// The largest number of records for one process instance of a node. Beyond that, the oldest ones
/// are dropped.
const MAX_STORED_REPLIES: usize = 1 << 18;

/// The memory for the replies to one process instance. Beyond it, the oldest replies are dropped.
const MAX_REPLY_BYTES: usize = 16 << 20;

/// The most that is repeated at a time for a node that wasn't cut off. If its link is only slow,
/// copies make the next replies later still, and so cause more copies.
const MAX_REPEATED_BYTES: usize = 64 << 10;

/// Only this many process instances get records during one leadership. None can give up its place:
/// if it came back, the leader would deny requests that it has executed.
const MAX_INSTANCES: usize = 1024;

/// The records and stored replies for one process instance of a node.
#[derive(Debug, Default)]
struct InstanceReplies {
    /// The ids of the requests that have arrived, and their replies as far as they are kept.
    stored_replies: IdMap<Option<LeaderReply>>,
    reply_bytes: usize,
    /// A lower bound for the ids of the kept replies.
    first_kept_id: u64,
    /// The highest id whose record was dropped. Every later request that has arrived has one.
    dropped_id: u64,
    /// The highest id that an inquiry has covered. No request up to it is admitted any more.
    closed_id: u64,
}

impl InstanceReplies {
    /// Drops the records up to this id, and more if there are too many.
    fn drop_through(&mut self, mut id: u64) {
        if self.stored_replies.len() > MAX_STORED_REPLIES
            && let Some(first) = self.stored_replies.first_id()
        {
            id = id.max(first);
        }

        while let Some(first) = self.stored_replies.first_id().filter(|&first| first <= id) {
            let kept = self.stored_replies.take_if(first, |_| true).flatten();
            self.dropped_id = self.dropped_id.max(first);
            self.reply_bytes -= kept.map_or(0, |answer| answer.reply.size_bytes());
        }
    }

    /// Keeps the reply to a request that has a record, and drops older ones to make room.
    fn keep(&mut self, id: u64, answer: &LeaderReply) {
        let bytes = answer.reply.size_bytes();
        if bytes > MAX_REPLY_BYTES {
            return;
        }

        while self.reply_bytes + bytes > MAX_REPLY_BYTES {
            let mut later = self.stored_replies.iter_mut_from(self.first_kept_id);
            let oldest = later.find_map(|(id, kept)| Some((id, kept.take()?)));
            let (oldest_id, oldest) = oldest.expect("the bytes belong to replies");
            self.reply_bytes -= oldest.reply.size_bytes();
            self.first_kept_id = oldest_id;
        }

        if let Some(kept @ None) = self.stored_replies.get_mut(id) {
            *kept = Some(answer.clone());
            self.reply_bytes += bytes;
            self.first_kept_id = self.first_kept_id.min(id);
        }
    }
}

/// The records and stored replies since this node became the leader.
#[derive(Debug, Default)]
pub struct StoredReplies {
    instances: BTreeMap<(NodeId, Run), InstanceReplies>,
}

impl StoredReplies {
    /// The records for a process instance; `None` if there are too many instances. A new instance
    /// frees the memory of the node's other instances.
    fn of_instance(&mut self, node: NodeId, run: Run) -> Option<&mut InstanceReplies> {
        if !self.instances.contains_key(&(node, run)) && self.instances.len() < MAX_INSTANCES {
            let others = self.instances.range_mut((node, Run(0))..=(node, Run(u64::MAX)));
            for (_, other) in others {
                other.drop_through(u64::MAX);
            }
            self.instances.insert((node, run), InstanceReplies::default());
        }
        self.instances.get_mut(&(node, run))
    }

    /// Notes that a request has arrived. Returns false if an inquiry has come before it; then it
    /// must not be executed.
    pub fn admit(&mut self, from: NodeId, forward: &Forward) -> bool {
        let Some(instance) = self.of_instance(from, forward.run) else { return true };
        let is_closed = forward.id <= instance.closed_id;
        if is_closed {
            return false;
        }

        instance.stored_replies.add(forward.id, None);
        instance.drop_through(forward.ended_id);
        true
    }

    /// The error for a request that must not run, because the write before it hasn't.
    pub fn refusal_of(&self, from: NodeId, forward: &Forward) -> Option<Reply> {
        let earlier_id = forward.follows?;
        let instance = self.instances.get(&(from, forward.run))?;

        // After this refusal, the sender repeats both requests in their order.
        let Some(record) = instance.stored_replies.get(earlier_id) else {
            return Some(no_leader());
        };
        let earlier = &record.as_ref()?.reply;
        if matches!(earlier, Reply::Error(ErrorKind::NoLeader, _)) {
            return Some(no_leader());
        }

        // A read is served behind a failure, as at its own node.
        let is_fenced = Fence::is_caused_by(earlier) && is_logged_write(&forward.request);
        is_fenced.then(leader_busy)
    }

    /// Keeps the reply to a request.
    pub fn note_reply(&mut self, sender: Sender, answer: &LeaderReply) {
        if let Some(instance) = self.instances.get_mut(&(sender.node, sender.run)) {
            instance.keep(sender.id, answer);
        }
    }

    /// Returns the replies to an inquiry with their ids: the kept ones, and `refusal` for the
    /// requests that haven't arrived.
    pub fn answer(
        &mut self,
        from: NodeId,
        inquiry: &Inquiry,
        refusal: &LeaderReply,
    ) -> Vec<(u64, LeaderReply)> {
        let Some(instance) = self.of_instance(from, inquiry.run) else { return Vec::new() };
        instance.closed_id = inquiry.ids.iter().copied().fold(instance.closed_id, u64::max);

        let mut room = if inquiry.was_cut_off { usize::MAX } else { MAX_REPEATED_BYTES };
        let mut answers = Vec::new();
        for &id in &inquiry.ids {
            let Some(record) = instance.stored_replies.get(id) else {
                // Up to `dropped_id`, a request without a record may have been executed.
                if id > instance.dropped_id {
                    answers.push((id, refusal.clone()));
                }
                continue;
            };

            let Some(answer) = record else { continue };
            let bytes = size_of_val(record) + answer.reply.size_bytes();
            if bytes <= room {
                room -= bytes;
                answers.push((id, answer.clone()));
            }
        }
        answers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{EntryId, Term};
    use crate::request::Request;

    const NODE: NodeId = NodeId(1);

    fn admit(stored_replies: &mut StoredReplies, run: u64, id: u64, ended_id: u64) -> bool {
        let forward = Forward {
            id,
            term: Term(1),
            timeout: Duration::ZERO,
            connection: 1,
            request: Request::OpenSession,
            auth: Default::default(),
            run: Run(run),
            ended_id,
            follows: None,
        };
        stored_replies.admit(NODE, &forward)
    }

    fn reply(stored_replies: &mut StoredReplies, id: u64, reply: Reply) {
        let sender = Sender { node: NODE, run: Run(1), id, relay: None };
        stored_replies.note_reply(sender, &LeaderReply { reply, applied: EntryId::ZERO });
    }

    fn reply_of(bytes: usize) -> Reply {
        Reply::Error(ErrorKind::Invalid, "x".repeat(bytes))
    }

    fn refusal() -> LeaderReply {
        LeaderReply { reply: no_leader(), applied: EntryId::ZERO }
    }

    fn inquire(stored_replies: &mut StoredReplies, run: u64, ids: &[u64]) -> Vec<(u64, Reply)> {
        let inquiry =
            Inquiry { term: Term(1), run: Run(run), was_cut_off: true, ids: ids.to_vec() };
        let answers = stored_replies.answer(NODE, &inquiry, &refusal());
        answers.into_iter().map(|(id, answer)| (id, answer.reply)).collect()
    }

    #[test]
    fn a_reply_is_repeated_and_a_lost_request_is_refused_for_good() {
        let mut stored_replies = StoredReplies::default();
        assert!(admit(&mut stored_replies, 1, 1, 0) && admit(&mut stored_replies, 1, 2, 0));
        reply(&mut stored_replies, 1, Reply::Done);
        assert_eq!(
            inquire(&mut stored_replies, 1, &[1, 2, 3]),
            [(1, Reply::Done), (3, no_leader())]
        );
        assert!(!admit(&mut stored_replies, 1, 3, 0));
        assert!(admit(&mut stored_replies, 1, 4, 0) && admit(&mut stored_replies, 2, 3, 0));
    }

    #[test]
    fn a_request_whose_record_was_dropped_is_never_refused() {
        let last = MAX_STORED_REPLIES as u64 + 1;
        // The request has ended, another process instance has started, or there are too many
        // records.
        for (run, ids, ended_id) in [(1, 2..=2, 1), (2, 1..=1, 0), (1, 2..=last, 0)] {
            let mut stored_replies = StoredReplies::default();
            admit(&mut stored_replies, 1, 1, 0);
            reply(&mut stored_replies, 1, Reply::Done);
            for id in ids {
                assert!(admit(&mut stored_replies, run, id, ended_id));
            }
            assert_eq!(inquire(&mut stored_replies, 1, &[1, last + 1]), [(last + 1, no_leader())]);
        }
    }

    #[test]
    fn the_oldest_replies_make_room_but_their_requests_are_not_refused() {
        let mut stored_replies = StoredReplies::default();
        for id in 1..=5 {
            assert!(admit(&mut stored_replies, 1, id, 0));
        }

        for (id, fifths, kept) in
            [(2, 2, &[2][..]), (3, 2, &[2, 3]), (1, 2, &[1, 3]), (4, 6, &[1, 3]), (5, 4, &[5])]
        {
            reply(&mut stored_replies, id, reply_of(MAX_REPLY_BYTES / 5 * fifths));
            let answers = inquire(&mut stored_replies, 1, &[1, 2, 3, 4, 5]);
            assert_eq!(answers.iter().map(|(id, _)| *id).collect::<Vec<_>>(), kept);
        }
    }

    #[test]
    fn little_is_repeated_on_a_link_that_may_only_be_slow() {
        let mut stored_replies = StoredReplies::default();
        for (id, bytes) in [(1, MAX_REPEATED_BYTES / 2), (2, MAX_REPEATED_BYTES / 2), (3, 1)] {
            admit(&mut stored_replies, 1, id, 0);
            reply(&mut stored_replies, id, reply_of(bytes));
        }

        let inquiry =
            Inquiry { term: Term(1), run: Run(1), was_cut_off: false, ids: vec![1, 2, 3] };
        let answers = stored_replies.answer(NODE, &inquiry, &refusal());
        assert_eq!(answers.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [1, 3]);
    }

    #[test]
    fn an_instance_beyond_the_limit_is_served_without_records() {
        let mut stored_replies = StoredReplies::default();
        let limit = MAX_INSTANCES as u64;
        assert!((0..=limit).all(|run| admit(&mut stored_replies, run, 1, 0)));
        assert_eq!(inquire(&mut stored_replies, limit, &[1]), []);
        assert_eq!(stored_replies.instances.len(), MAX_INSTANCES);
    }
}
