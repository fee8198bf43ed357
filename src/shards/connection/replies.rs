//! Takes the replies of shards: passes them on to the client, or repeats a request that was refused.

use std::collections::BTreeSet;

use super::{Connection, Progress, Scope, Sent};
use crate::group::Ticket;
use crate::group::requests::cutoff::Cutoff;
use crate::group::requests::pending::PendingRequest;
use crate::request::shards::ShardId;
use crate::request::shards::moved::Moved;
use crate::request::{Answer, ErrorKind, Reply, Value};
use crate::shards::errors::{is_elsewhere, is_interrupted, is_unserved};
use crate::shards::ledger::Ledger;
use crate::shards::net::{Net, RETRY_AFTER};
use crate::types::hidden::scripts::NO_SCRIPT;

impl Connection {
    /// Takes the reply to a request that is in flight.
    pub fn on_reply(&mut self, ledger: &mut Ledger, net: &mut Net, number: u64, reply: Reply) {
        self.count_reply(&reply);
        let Some(place) = self.place_of(number) else { return };
        let sent = &mut self.sent[place];
        let shard = sent.shard;
        let Progress::InFlight(pending) = std::mem::replace(&mut sent.progress, Progress::Ended)
        else {
            unreachable!("the caller has checked that the request is in flight")
        };
        self.in_flight -= 1;
        // This node's own router has already waited for a leader.
        if is_elsewhere(&reply) || (is_unserved(&reply) && shard != net.own.id) {
            sent.progress = Progress::Refused(pending, reply);
            self.queue = None;
        } else {
            self.end(ledger, net, shard, &pending, reply);
        }
        while self.sent.pop_front_if(|sent| matches!(sent.progress, Progress::Ended)).is_some() {}
        if self.in_flight == 0 {
            self.repeat_refused(ledger, net);
        }
    }

    /// Gives the client the reply of a shard.
    fn end(
        &mut self,
        ledger: &mut Ledger,
        net: &mut Net,
        shard: ShardId,
        pending: &PendingRequest,
        reply: Reply,
    ) {
        net.note_reply(shard, &pending.request, &reply);

        let connection_id = pending.ticket.connection;
        let was_blocked = self.block.take_if(|block| block.ticket == pending.ticket).is_some();
        // Workers reconnect by themselves, whereas some of them exit on an error.
        if was_blocked
            && shard != net.own.id
            && matches!(reply, Reply::Error(ErrorKind::Unknown, _))
        {
            net.traffic.closed.push(connection_id);
        }
        if matches!(&reply, Reply::Answers(answers) if answers.iter().any(lacks_script)) {
            net.scripts.clear();
        }
        if Cutoff::is_caused_by(&reply) {
            // A PUBLISH goes to the first shard, and may announce the write that was redirected.
            let scope = if Moved::of(&reply).is_some() { Scope::All } else { Scope::Shard(shard) };
            self.cut_off(scope, pending, &reply);
        } else {
            self.progress_at = net.now;
        }
        ledger.reply(net, pending, reply);
    }

    /// Queues the refused requests again, once no other request is in flight.
    fn repeat_refused(&mut self, ledger: &mut Ledger, net: &mut Net) {
        // The targets for which a later request has ended. An earlier one must not run after that.
        let mut overtaken = BTreeSet::new();
        while let Some(Sent { shard, target, progress, .. }) = self.sent.pop_back() {
            let Progress::Refused(mut pending, refusal) = progress else {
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
                self.cut_off(Scope::Shard(shard), &pending, &refusal);
                ledger.reply(net, &pending, refusal);
            } else {
                pending.not_before = net.now + RETRY_AFTER;
                self.waiting.push_front(pending);
            }
        }
    }

    /// Notes that the front end held this request when an earlier one failed.
    pub fn note_held(&mut self, ticket: Ticket, failed: u64) {
        self.cutoffs.values_mut().for_each(|cutoff| cutoff.extend(failed, ticket.number));
    }

    /// Notes that a request ends with this reply. If that is a failure, the later writes in this scope
    /// won't be sent.
    pub(super) fn cut_off(&mut self, scope: Scope, pending: &PendingRequest, reply: &Reply) {
        let failed = pending.ticket.number;
        // A slot that moves may have any owner when the next write is sent.
        if is_elsewhere(reply) {
            self.add_cutoff(Scope::All, Cutoff::after_move(failed, self.last_number));
        } else if let Some(cutoff) = Cutoff::after(reply, failed, self.last_number) {
            self.add_cutoff(scope, cutoff);
        }
    }

    fn add_cutoff(&mut self, scope: Scope, cutoff: Cutoff) {
        let earlier = self.cutoffs.remove(&scope);
        self.cutoffs.insert(scope, cutoff.joined(earlier));
    }
}

fn lacks_script(answer: &Answer) -> bool {
    matches!(answer, Answer::Value(Value::Error(text)) if text == NO_SCRIPT)
}
