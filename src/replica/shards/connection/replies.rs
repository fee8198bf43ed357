//! Takes the replies of shards: passes them on to the client, or repeats a request that was refused.

use std::collections::BTreeSet;

use super::{RequestProgress, Scope, Sent, ShardedConnection};
use crate::replica::group::Ticket;
use crate::replica::group::requests::fence::{Fence, PipelineStart, asks_for_retry};
use crate::replica::group::requests::pending::PendingRequest;
use crate::replica::shards::errors::{is_elsewhere, is_interrupted, is_unserved};
use crate::replica::shards::ledger::Ledger;
use crate::replica::shards::net::{Net, RETRY_AFTER};
use crate::request::shards::ShardId;
use crate::request::shards::moved::Moved;
use crate::request::{Answer, ErrorKind, Reply, Value};
use crate::types::hidden::scripts::NO_SCRIPT;

const AFTER_HANG_UP: &str = "an earlier request of this closed connection has failed, not applied";

impl ShardedConnection {
    /// Takes the reply to a request that is in flight.
    pub fn on_reply(&mut self, ledger: &mut Ledger, net: &mut Net, number: u64, reply: Reply) {
        self.count_reply(&reply);
        let Some(place) = self.place_of(number) else { return };
        let sent = &mut self.sent[place];
        let shard = sent.shard;
        let progress = std::mem::replace(&mut sent.progress, RequestProgress::Ended);
        let RequestProgress::InFlight(pending) = progress else {
            unreachable!("the caller has checked that the request is in flight")
        };
        self.in_flight -= 1;

        // This node's own router has already waited for a leader.
        if is_elsewhere(&reply) || (is_unserved(&reply) && shard != net.own.id) {
            sent.progress = RequestProgress::Refused(pending, reply);
            self.queue = None;
        } else {
            self.pass_on_reply(ledger, net, shard, &pending, reply);
        }

        while self
            .sent
            .pop_front_if(|sent| matches!(sent.progress, RequestProgress::Ended))
            .is_some()
        {}
        if self.in_flight == 0 {
            self.repeat_refused(ledger, net);
        }
    }

    /// Gives the client the reply of a shard. A failure also raises a fence.
    fn pass_on_reply(
        &mut self,
        ledger: &mut Ledger,
        net: &mut Net,
        shard: ShardId,
        pending: &PendingRequest,
        reply: Reply,
    ) {
        net.track_undecided_write(shard, &pending.request, &reply);

        let connection_id = pending.ticket.connection;
        let was_blocked = self.block_of(pending.ticket).is_some();
        // If the outcome of a blocking command is unknown, its connection is closed. The workers of
        // job queues reconnect by themselves, whereas some of them exit on an error.
        if was_blocked
            && shard != net.own.id
            && matches!(reply, Reply::Error(ErrorKind::Unknown, _))
        {
            net.traffic.closed.push(connection_id);
        }

        // The shard may have missed a script, so the next call with its source spreads it again.
        if matches!(&reply, Reply::Answers(answers) if answers.iter().any(lacks_script)) {
            net.scripts.clear();
        }

        if Fence::is_caused_by(&reply) {
            // A MOVED stops the writes for all shards. A later PUBLISH goes to the first shard,
            // and could otherwise announce the write that was redirected.
            let scope = if Moved::of(&reply).is_some() { Scope::All } else { Scope::Shard(shard) };
            self.raise_fence(scope, pending.ticket, &reply);
        } else {
            self.progress_at = net.now;
        }
        self.answer(ledger, net, pending, reply);
    }

    /// Ends a request that no shard has in flight.
    pub(super) fn answer(
        &mut self,
        ledger: &mut Ledger,
        net: &mut Net,
        pending: &PendingRequest,
        reply: Reply,
    ) {
        self.block.take_if(|block| block.ticket == pending.ticket);
        if asks_for_retry(&reply) {
            // The address in a MOVED would be wrong for the keys of other shards.
            let error = Reply::Error(ErrorKind::Busy, AFTER_HANG_UP.to_owned());
            self.raise_fence(Scope::HungUp, pending.ticket, &error);
        }
        self.share_bytes -= pending.share_bytes as usize;
        ledger.reply(net, pending, reply);
    }

    /// Queues the refused requests again, once no other request is in flight.
    fn repeat_refused(&mut self, ledger: &mut Ledger, net: &mut Net) {
        // The targets for which a later request has ended. An earlier one must not run after that.
        let mut overtaken = BTreeSet::new();
        while let Some(Sent { shard, target, progress, .. }) = self.sent.pop_back() {
            let RequestProgress::Refused(mut pending, refusal) = progress else {
                overtaken.insert(target);
                continue;
            };

            pending.deadline = pending.deadline.max(self.progress_at + net.timeout);
            if let Some(block) = self.block_of(pending.ticket) {
                pending.deadline = block.ends_at.min(net.now) + net.timeout;
            } else if is_interrupted(&refusal) {
                // Noticing a dead node can take most of the timeout. This gives one more, and no
                // further one, because the request itself may be what breaks the tunnels.
                pending.deadline = pending.deadline.max(pending.arrived_at + 2 * net.timeout);
            }

            if overtaken.contains(&target) || pending.deadline <= net.now {
                // The later ones are in the queue again by now. They must not leave a hole.
                self.raise_fence_if_failed(Scope::Shard(shard), &pending, &refusal);
                self.answer(ledger, net, &pending, refusal);
            } else {
                pending.not_before = net.now + RETRY_AFTER;
                self.waiting.push_front(pending);
            }
        }
    }

    /// Notes that a new pipeline begins.
    pub fn lift_fences(&mut self, next: PipelineStart) {
        self.pipeline_start = next;
        for fence in self.fences.values_mut() {
            fence.lift(next);
        }
    }

    /// Notes that a request ends with this reply. If that is a failure, the later writes in this scope
    /// won't be sent.
    pub(super) fn raise_fence_if_failed(
        &mut self,
        scope: Scope,
        pending: &PendingRequest,
        reply: &Reply,
    ) {
        // A slot that moves may have any owner when the next write is sent.
        if is_elsewhere(reply) {
            self.raise_fence(Scope::All, pending.ticket, reply);
        } else if Fence::is_caused_by(reply) {
            self.raise_fence(scope, pending.ticket, reply);
        }
    }

    /// Stops the later writes in this scope, behind a request that has failed with this error.
    pub(super) fn raise_fence(&mut self, scope: Scope, failed: Ticket, error: &Reply) {
        // A request learns of its refusal only when it is next, so its fence has to last until then.
        let next = self.waiting.front().map_or(failed.number, |next| next.ticket.number);
        let oldest = next.min(failed.number);

        let end = self.pipeline_start.end_of_fence(failed.number);
        let fence = Fence::behind(error, failed.number, end);
        let earlier = self.fences.remove(&scope);
        self.fences.insert(scope, fence.joined(earlier, oldest));
    }

    /// The error for a request that meets a fence. Without a shard, the request has a task.
    pub(super) fn refusal_of(
        &self,
        pending: &PendingRequest,
        shard: Option<ShardId>,
        has_leader: bool,
    ) -> Option<Reply> {
        let applies = |scope: Scope| match scope {
            Scope::Shard(failed) => shard.is_none_or(|shard| shard == failed),
            Scope::Tasks => shard.is_none(),
            Scope::All => true,
            Scope::HungUp => self.has_hung_up,
        };
        let mut fences = self.fences.iter().filter(|&(&scope, _)| applies(scope));
        fences.find_map(|(_, fence)| fence.refusal_at_start(pending, has_leader))
    }
}

fn lacks_script(answer: &Answer) -> bool {
    matches!(answer, Answer::Value(Value::Error(text)) if text == NO_SCRIPT)
}
