//! Keeps the requests of a client in order, and repeats those that a shard has refused.
//!
//! Requests with a slot go to their shards side by side, or a pipeline would take a commit for each.
//! So effects keep their order within a slot. Any other request waits for those, and they for it.
//! After a refusal or a new map, nothing is sent until all requests under way have ended.
//!
//! A shard pauses a pipeline whose replies are large, and this layer passes that on to the front end.
//! It also pauses the requests that wait here, which no shard knows yet.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::Poll;

use super::net::{Net, RETRY_AFTER, is_elsewhere, is_unserved, unreachable};
use super::route::{Client, Finish, Way};
use super::task::{Cx, Outcome, Task, poll};
use crate::group::Ticket;
use crate::group::requests::pending::PendingRequest;
use crate::mutants::{self, Mutant};
use crate::raft::Time;
use crate::request::shards::{ShardId, elsewhere};
use crate::request::{Answer, Command, ErrorKind, Reply, Request, Value};
use crate::types::Unblock;
use crate::types::hidden::scripts::NO_SCRIPT;

/// Waiting requests are paused once the client has got replies of this size while they waited.
const UNTAKEN_BYTES: usize = 4 << 20;

/// The requests that may be under way together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Those with a slot that were routed since this revision last changed an owner.
    Slots(u64),
    /// Those without a slot that go to this shard.
    Shard(ShardId),
}

#[derive(Debug)]
struct Sent {
    /// The number of its reply.
    number: u64,
    shard: ShardId,
    slot: Option<usize>,
    /// `None` once the client has the reply.
    pending: Option<PendingRequest>,
    refusal: Option<Reply>,
    /// Whether its shard waits until the client has taken the earlier replies.
    is_paused: bool,
}

/// A blocking command, which is always the last request of its connection.
#[derive(Debug)]
struct Block {
    ticket: Ticket,
    ends_at: Time,
    ending: Option<Unblock>,
    /// Whether it had to wait or was sent again, so that its shard's timeout began too late.
    is_delayed: bool,
}

/// The replies for clients, and the size of the requests that have none yet.
#[derive(Debug, Default)]
pub struct Ledger {
    pub replies: Vec<(Ticket, Reply)>,
    /// The requests that wait until their clients have taken the earlier replies.
    pub paused: Vec<Ticket>,
    pub bytes: usize,
    pub limit_bytes: usize,
}

impl Ledger {
    fn reply(&mut self, pending: &PendingRequest, reply: Reply) {
        self.bytes -= pending.request.size_bytes();
        self.replies.push((pending.ticket, reply));
    }
}

/// The requests of one client.
#[derive(Default)]
pub struct Connection {
    pub client: Client,
    waiting: VecDeque<PendingRequest>,
    sent: VecDeque<Sent>,
    unanswered: usize,
    /// The lane of `sent`; `None` after a refusal.
    lane: Option<Lane>,
    task: Option<(PendingRequest, Task<Outcome<Finish>>)>,
    block: Option<Block>,
    /// The size of the replies since requests have been waiting, or since the client last took all.
    untaken_bytes: usize,
    /// The waiting request for which the front end was asked to resume the connection.
    paused: Option<Ticket>,
    pub is_closed: bool,
}

impl Connection {
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty() && self.task.is_none()
    }

    pub fn add(&mut self, ledger: &mut Ledger, now: Time, pending: PendingRequest) {
        let (ticket, blocking) = (pending.ticket, pending.claim.blocking_call(&pending.request));
        let block = |ends_at| Block { ticket, ends_at, ending: None, is_delayed: false };
        (self.block, self.client.has_ids) = (blocking.map(|it| block(now + it.1)), false);
        ledger.bytes += pending.request.size_bytes();
        self.waiting.push_back(pending);
    }

    /// Takes over a blocking command that the router has got before there were shards.
    pub fn adopt(&mut self, ledger: &mut Ledger, net: &Net, pending: PendingRequest) {
        let (number, ends_at) = (pending.ticket.number, pending.deadline);
        self.add(ledger, net.now, pending);
        self.block.iter_mut().for_each(|block| block.ends_at = ends_at);
        let pending = self.waiting.pop_back();
        let (shard, slot) = (net.own, None);
        self.sent.push_back(Sent { number, shard, slot, pending, refusal: None, is_paused: false });
        self.unanswered += 1;
    }

    pub fn unblock(&mut self, how: Unblock) {
        self.block.iter_mut().for_each(|block| block.ending = Some(how));
    }

    /// Drops all requests. A task goes on, so that it leaves no shard out.
    pub fn close(&mut self, ledger: &mut Ledger) {
        let all = self.waiting.drain(..).chain(self.sent.drain(..).flat_map(|it| it.pending));
        ledger.bytes -= all.map(|it| it.request.size_bytes()).sum::<usize>();
        (self.unanswered, self.block, self.is_closed) = (0, None, true);
    }

    fn place_of(&self, number: u64) -> Option<usize> {
        self.sent.binary_search_by_key(&number, |it| it.number).ok()
    }

    /// The client's own number for a request that is under way.
    pub fn number_of(&self, number: u64) -> Option<u64> {
        Some(self.sent[self.place_of(number)?].pending.as_ref()?.ticket.number)
    }

    /// Notes that a shard has paused a request. Returns false if that isn't under way here.
    pub fn on_paused(&mut self, ledger: &mut Ledger, number: u64) -> bool {
        let Some(sent) = self.place_of(number).map(|place| &mut self.sent[place]) else {
            return false;
        };
        if mutants::on(Mutant::TunnelResumesAtOnce) {
            return false;
        }
        sent.is_paused = true;
        ledger.paused.extend(sent.pending.as_ref().map(|pending| pending.ticket));
        true
    }

    /// Notes that the client has taken the replies before this request.
    pub fn resume(&mut self, net: &mut Net, ticket: Ticket) {
        if self.paused.take_if(|paused| *paused == ticket).is_some() {
            self.untaken_bytes = 0;
        }
        // The time that the client has taken doesn't count.
        let sent = self.sent.iter_mut().flat_map(|sent| &mut sent.pending);
        sent.chain(&mut self.waiting).for_each(|pending| pending.deadline = net.now + net.timeout);
        self.resume_shards(net, |paused| paused == ticket);
    }

    /// Lets the shards go on with those paused requests whose client's ticket matches.
    fn resume_shards(&mut self, net: &mut Net, matches: impl Fn(Ticket) -> bool) {
        for sent in self.sent.iter_mut().filter(|sent| sent.is_paused) {
            if let Some(pending) = sent.pending.as_ref().filter(|pending| matches(pending.ticket)) {
                sent.is_paused = false;
                net.resume(sent.shard, Ticket { number: sent.number, ..pending.ticket });
            }
        }
    }

    fn count_reply(&mut self, reply: &Reply) {
        if mutants::on(Mutant::ShardsIgnoreClient) {
            return;
        }
        if !self.waiting.is_empty() {
            self.untaken_bytes += reply.size_bytes();
        }
    }

    /// Whether the next request has to wait until the client has taken the earlier replies.
    fn pauses(&mut self, ledger: &mut Ledger) -> bool {
        let Some(next) = self.waiting.front().map(|pending| pending.ticket) else {
            self.untaken_bytes = 0;
            return false;
        };
        let pauses = self.untaken_bytes >= UNTAKEN_BYTES;
        if pauses && self.paused.replace(next) != Some(next) {
            ledger.paused.push(next);
        }
        pauses
    }

    /// Takes the reply to a request that is under way.
    pub fn on_reply(&mut self, ledger: &mut Ledger, net: &mut Net, number: u64, reply: Reply) {
        self.count_reply(&reply);
        let Some(sent) = self.place_of(number).map(|place| &mut self.sent[place]) else { return };
        self.unanswered -= 1;
        if is_elsewhere(&reply) || (is_unserved(&reply) && sent.shard != net.own) {
            (sent.refusal, self.lane) = (Some(reply), None);
        } else if let Some(pending) = sent.pending.take() {
            let was_blocked = self.block.take_if(|it| it.ticket == pending.ticket).is_some();
            match &reply {
                // Workers reconnect by themselves, whereas an error ends some of them.
                Reply::Error(ErrorKind::Unknown, _) if was_blocked && sent.shard != net.own => {
                    net.closed.push(pending.ticket.connection);
                }
                Reply::Answers(answers) if answers.iter().any(lacks_script) => net.scripts.clear(),
                _ => {}
            }
            ledger.reply(&pending, reply);
        }
        while self.sent.pop_front_if(|it| it.pending.is_none()).is_some() {}
        if self.unanswered == 0 {
            self.repeat_refused(ledger, net);
        }
    }

    /// Queues the refused requests again, unless a later one for the same data wasn't refused.
    fn repeat_refused(&mut self, ledger: &mut Ledger, net: &Net) {
        let mut ended = BTreeSet::new();
        while let Some(Sent { slot, pending, refusal, .. }) = self.sent.pop_back() {
            let Some((mut pending, refusal)) = pending.zip(refusal) else {
                ended.insert(slot);
                continue;
            };
            if mutants::on(Mutant::RefusedRequestOvertaken) {
                ended.clear();
            }
            if let Some(block) = self.block.as_mut().filter(|it| it.ticket == pending.ticket) {
                (block.is_delayed, pending.deadline) = (true, net.now + net.timeout);
            }
            if ended.contains(&slot) || pending.deadline <= net.now {
                ledger.reply(&pending, refusal);
            } else {
                pending.not_before = net.now + RETRY_AFTER;
                self.waiting.push_front(pending);
            }
        }
    }

    /// Sends what may be sent. `unlisted` is the error of a node that knows that it is in no shard.
    pub fn advance(
        &mut self,
        ledger: &mut Ledger,
        shared: &Rc<RefCell<Net>>,
        unlisted: Option<&str>,
    ) {
        // The client can't take the reply to a refused request before the later ones have ended.
        if self.lane.is_none() {
            self.resume_shards(&mut shared.borrow_mut(), |_| true);
        }
        loop {
            if let Some((_, task)) = &mut self.task {
                let Poll::Ready(result) = poll(task) else { return };
                self.finish_task(ledger, result.unwrap_or_else(Finish::Reply));
            }
            if self.pauses(ledger) {
                return;
            }
            let Some(pending) = self.waiting.pop_front() else { break };
            if let Some(pending) = self.start(ledger, shared, pending, unlisted) {
                self.block.iter_mut().for_each(|block| block.is_delayed = true);
                return self.waiting.push_front(pending);
            }
        }
        if let Some((block, sent)) = self.block.as_mut().zip(self.sent.back()) {
            let (net, stream) = (&mut shared.borrow_mut(), block.ticket.connection);
            let is_late = block.is_delayed && block.ends_at <= net.now;
            if let Some(how) = block.ending.or(is_late.then_some(Unblock::Timeout)) {
                net.unblock(stream, sent.shard, how);
            } else if block.is_delayed && block.ends_at < Time::MAX {
                net.timers.insert((block.ends_at, stream));
            }
        }
    }

    fn finish_task(&mut self, ledger: &mut Ledger, finish: Finish) {
        let Some((mut pending, _)) = self.task.take() else { return };
        match finish {
            Finish::Reply(reply) => {
                self.count_reply(&reply);
                return ledger.reply(&pending, reply);
            }
            _ if self.is_closed => return ledger.reply(&pending, unreachable()),
            Finish::Introduced(id, shard) if self.client.session.0 == id => {
                self.client.session.1.insert(shard);
            }
            Finish::Introduced(id, shard) => self.client.session = (id, [shard].into()),
            Finish::Resolved(call) => {
                ledger.bytes -= pending.request.size_bytes();
                (pending.request, self.client.has_ids) = (Request::run(Command::Call(call)), true);
                ledger.bytes += pending.request.size_bytes();
            }
        }
        self.waiting.push_front(pending);
    }

    /// Sends or refuses the next request, or returns it if it has to wait.
    fn start(
        &mut self,
        ledger: &mut Ledger,
        shared: &Rc<RefCell<Net>>,
        pending: PendingRequest,
        unlisted: Option<&str>,
    ) -> Option<PendingRequest> {
        let (net, stream) = (&mut shared.borrow_mut(), pending.ticket.connection);
        if pending.not_before > net.now {
            net.timers.insert((pending.not_before, stream));
            return Some(pending);
        }
        let block = self.block.as_ref().filter(|it| it.ticket == pending.ticket);
        let (error, may_wait) = match self.client.way(net, &pending) {
            _ if block.is_some_and(|it| it.ending == Some(Unblock::Close)) => {
                (unreachable(), false)
            }
            Way::To(shard, slot) if net.reaches(shard) => {
                let lane =
                    slot.map_or(Lane::Shard(shard), |_| Lane::Slots(net.standing.map.moved_at));
                // A refused request would never be repeated while a blocking command waits for it.
                if !self.sent.is_empty() && (self.lane != Some(lane) || block.is_some()) {
                    return Some(pending);
                }
                let (request, claim) = (pending.request.clone(), pending.claim.clone());
                let (number, pending) =
                    (net.send(stream, shard, request, claim).number, Some(pending));
                self.sent.push_back(Sent {
                    number,
                    shard,
                    slot,
                    pending,
                    refusal: None,
                    is_paused: false,
                });
                (self.lane, self.unanswered) = (Some(lane), self.unanswered + 1);
                return None;
            }
            Way::Task(_) if !self.sent.is_empty() => return Some(pending),
            Way::Task(begin) => {
                let (claim, deadline) = (pending.claim.clone(), Some(net.now + net.timeout));
                let task = begin(Cx { shared: Rc::clone(shared), stream, claim, deadline });
                self.task = Some((pending, task));
                return None;
            }
            // A dead shard must not take the memory that the others need.
            Way::To(..) => (unreachable(), ledger.bytes < ledger.limit_bytes / 2),
            Way::Held => (elsewhere(), true),
            Way::Refused(error) => (error, false),
            Way::Unlisted => unlisted.map_or((unreachable(), true), |reason| {
                (Reply::Error(ErrorKind::NotServing, reason.to_owned()), false)
            }),
        };
        if may_wait && net.now < pending.deadline {
            net.watch(stream, pending.deadline);
            return Some(pending);
        }
        self.block.take_if(|it| it.ticket == pending.ticket);
        ledger.reply(&pending, error);
        None
    }
}

fn lacks_script(answer: &Answer) -> bool {
    matches!(answer, Answer::Value(Value::Error(text)) if text == NO_SCRIPT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Claim;
    use crate::group::Input;

    fn ticket(number: u64) -> Ticket {
        Ticket { connection: 1, number }
    }

    fn request(number: u64) -> PendingRequest {
        PendingRequest::new(ticket(number), Request::OpenSession, Claim::default(), Time::MAX)
    }

    #[test]
    fn waiting_requests_go_on_only_when_the_client_has_taken_a_large_reply() {
        let (mut connection, mut ledger) = (Connection::default(), Ledger::default());
        let net = Rc::new(RefCell::new(Net::default()));
        connection.adopt(&mut ledger, &net.borrow(), request(0));
        connection.add(&mut ledger, Time::ZERO, request(1));
        let large = Reply::Error(ErrorKind::Invalid, "x".repeat(UNTAKEN_BYTES));
        connection.on_reply(&mut ledger, &mut net.borrow_mut(), 0, large);
        (0..2).for_each(|_| connection.advance(&mut ledger, &net, Some("no shard")));
        assert_eq!((&ledger.paused[..], connection.waiting.len()), (&[ticket(1)][..], 1));
        connection.resume(&mut net.borrow_mut(), ticket(1));
        connection.advance(&mut ledger, &net, Some("no shard"));
        assert!(connection.waiting.is_empty());
    }

    /// After a refusal, the client and the paused shard would wait for each other.
    #[test]
    fn a_paused_shard_is_resumed_by_the_client_or_by_a_refusal_before_it() {
        for is_refused in [false, true] {
            let (mut connection, mut ledger) = (Connection::default(), Ledger::default());
            let net = Rc::new(RefCell::new(Net::default()));
            (0..2).for_each(|number| connection.adopt(&mut ledger, &net.borrow(), request(number)));
            connection.lane = Some(Lane::Slots(0));
            assert!(connection.on_paused(&mut ledger, 1));
            connection.advance(&mut ledger, &net, None);
            assert!(ledger.paused == [ticket(1)] && net.borrow().local.is_empty());
            if is_refused {
                connection.on_reply(&mut ledger, &mut net.borrow_mut(), 0, elsewhere());
            } else {
                connection.resume(&mut net.borrow_mut(), ticket(1));
            }
            connection.advance(&mut ledger, &net, None);
            assert!(matches!(net.borrow().local[..], [Input::Resume(at)] if at == ticket(1)));
        }
    }
}
