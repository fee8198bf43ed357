//! Keeps the requests of a client in order, and repeats those that a shard has refused.
//!
//! Requests with a slot go to their shards side by side, or a pipeline would take a commit for
//! each. So effects keep their order within a slot. A request without a slot is never in flight
//! together with them. Neither is one that needs several requests to shards, for which a future runs
//! as the connection's task. After a refusal or a new map, nothing is sent until all requests in flight
//! have ended.
//!
//! A node that is new or lags learns of shards late, and its router takes requests directly until then.
//! Such a request may wait there until its slot has moved to this shard. So the later requests of its
//! connection leave the node only after it has ended.
//!
//! A shard pauses a pipeline whose replies are large, and this layer passes that on to the front end.
//! It also pauses the requests that wait here, which no shard knows yet.
//!
//! Once a request has timed out in a shard, the later writes for that shard meet a [`Fence`]. If the
//! client has hung up, those for all other shards do too.

mod block;
mod replies;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::Poll;

use self::block::Block;
use super::errors::{ShardResult, unreachable};
use super::ledger::Ledger;
use super::net::{Net, Paused};
use super::route::{Client, Finish, KnownSession, Way};
use super::task::{Principal, Target, Task, TaskContext, poll, run_call};
use crate::raft::Time;
use crate::replica::group::Ticket;
use crate::replica::group::requests::account::{
    ALWAYS_BYTES, REQUEST_OVERHEAD_BYTES, needed_bytes,
};
use crate::replica::group::requests::fence::{Fence, PipelineStart};
use crate::replica::group::requests::pending::{PendingRequest, is_logged_write, too_many_pending};
use crate::request::shards::{ShardId, elsewhere};
use crate::request::{ErrorKind, Reply};
use crate::types::Unblock;

/// Waiting requests are paused once the client has received replies of this size while they waited.
const UNTAKEN_BYTES: usize = 4 << 20;

/// The requests that may be in flight together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestClass {
    /// Those with a slot that were routed since this revision last changed an owner.
    Slots { moved_at: u64 },
    /// Those without a slot that go to this shard.
    Shard(ShardId),
}

/// The later requests that the fence behind a failure covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// Those that may go to this shard.
    Shard(ShardId),
    /// Those that have a task. The read of a task has failed, and it is unknown in which shard.
    Tasks,
    /// All. The write of a task has failed, which may have concerned any shard.
    All,
    /// All, but only if the client has hung up. Every failure has this scope too.
    HungUp,
}

/// The progress of a request that was sent to a shard.
#[derive(Debug)]
pub enum RequestProgress {
    /// The shard hasn't replied yet.
    InFlight(PendingRequest),
    /// The shard has refused it with this error, and it may be sent again.
    Refused(PendingRequest, Reply),
    /// The client has the reply.
    Ended,
}

/// A request that was sent to a shard.
#[derive(Debug)]
pub struct Sent {
    /// The number that its reply will have.
    pub number: u64,
    shard: ShardId,
    pub target: Target,
    pub progress: RequestProgress,
    /// Whether its shard waits until the client has taken the earlier replies.
    is_paused: bool,
}

impl Sent {
    /// The client's ticket, while the shard hasn't replied.
    fn ticket(&self) -> Option<Ticket> {
        if let RequestProgress::InFlight(pending) = &self.progress {
            Some(pending.ticket)
        } else {
            None
        }
    }
}

/// What has become of the next request of a connection.
enum NextRequest {
    /// It was sent, or has a task.
    Started,
    /// It continues when the connection is woken.
    Waits(PendingRequest),
    /// It can't be sent now. It waits until its deadline, and then gets this error.
    Delayed(PendingRequest, Reply),
    /// It gets this error now.
    Fails(PendingRequest, Reply),
}

/// The requests of one client.
#[derive(Default)]
pub struct ShardedConnection {
    pub client: Client,
    /// Whether a request has ever passed this layer. All later ones have to, because the router
    /// orders a connection's requests by their numbers, and those of this layer are higher.
    pub is_routed: bool,
    pub has_hung_up: bool,
    pub is_closed: bool,
    waiting: VecDeque<PendingRequest>,
    /// The sent requests, starting at the oldest one that hasn't ended, and the number of those in
    /// flight.
    sent: VecDeque<Sent>,
    in_flight: usize,
    /// The queue that the requests in `sent` belong to; `None` after a refusal.
    queue: Option<RequestClass>,
    task: Option<(PendingRequest, Task<ShardResult<Finish>>)>,
    block: Option<Block>,
    /// The size of the replies since requests have been waiting, or since the client last took all.
    untaken_bytes: usize,
    /// The waiting request for which the front end was asked to resume the connection.
    paused: Option<Ticket>,
    /// The size with which its requests count in the ledger's share.
    share_bytes: usize,
    /// Whether its next request has just found no room in that share.
    awaits_share: bool,
    /// The time at which a request last ended without a failure. The timeouts count from there.
    progress_at: Time,
    pipeline_start: PipelineStart,
    /// For each scope, the requests behind the last one that has failed there.
    fences: BTreeMap<Scope, Fence>,
}

impl ShardedConnection {
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.sent.is_empty() && self.task.is_none()
    }

    /// The requests that the client has no reply to, wherever they wait.
    pub fn requests(&self) -> impl Iterator<Item = &PendingRequest> {
        let sent = self.sent.iter().filter_map(|sent| match &sent.progress {
            RequestProgress::InFlight(pending) | RequestProgress::Refused(pending, _) => {
                Some(pending)
            }
            RequestProgress::Ended => None,
        });
        let of_task = self.task.iter().map(|(pending, _)| pending);
        sent.chain(of_task).chain(&self.waiting)
    }

    /// The sent requests, starting at the oldest one that hasn't ended.
    pub fn sent(&self) -> &VecDeque<Sent> {
        &self.sent
    }

    /// The number of sent requests to which their shards haven't replied.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// The queue that the sent requests belong to; `None` after a refusal.
    pub fn queue(&self) -> Option<RequestClass> {
        self.queue
    }

    /// Whether the connection has to stay in the waitlist of the ledger's share.
    pub fn awaits_share(&self) -> bool {
        self.awaits_share
    }

    pub fn has_task(&self) -> bool {
        self.task.is_some()
    }

    /// Whether the front end was asked to resume this connection.
    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    pub fn add(&mut self, ledger: &mut Ledger, net: &mut Net, pending: PendingRequest) {
        self.block = pending.auth.blocking_call(&pending.request).map(|(_, timeout)| Block {
            ticket: pending.ticket,
            ends_at: net.now + timeout,
            ending: None,
        });
        self.client.has_stream_ids = false;
        self.is_routed = true;

        ledger.add(net, &pending);
        self.waiting.push_back(pending);
    }

    /// Takes over a blocking command that the router has received before there were shards. Its
    /// deadline is the end of the command's own timeout.
    pub fn adopt(&mut self, ledger: &mut Ledger, net: &mut Net, pending: PendingRequest) {
        let ticket = pending.ticket;
        self.block = Some(Block { ticket, ends_at: pending.deadline, ending: None });
        self.is_routed = true;
        ledger.add(net, &pending);
        self.add_in_flight(ticket.number, net.own.id, Target::Shard(net.own.id), pending);
    }

    fn add_in_flight(
        &mut self,
        number: u64,
        shard: ShardId,
        target: Target,
        pending: PendingRequest,
    ) {
        let progress = RequestProgress::InFlight(pending);
        self.sent.push_back(Sent { number, shard, target, progress, is_paused: false });
        self.in_flight += 1;
    }

    pub fn unblock(&mut self, how: Unblock) {
        if let Some(block) = &mut self.block {
            block.ending = Some(how);
        }
    }

    /// The blocking command, if it has this ticket.
    fn block_of(&self, ticket: Ticket) -> Option<&Block> {
        self.block.as_ref().filter(|block| block.ticket == ticket)
    }

    /// Drops all requests. A task continues, so that it leaves no shard out.
    pub fn close(&mut self, ledger: &mut Ledger, net: &mut Net) {
        for pending in self.waiting.drain(..) {
            ledger.remove(net, &pending);
        }
        for sent in self.sent.drain(..) {
            if let RequestProgress::InFlight(pending) | RequestProgress::Refused(pending, _) =
                sent.progress
            {
                ledger.remove(net, &pending);
            }
        }

        self.in_flight = 0;
        self.block = None;
        self.is_closed = true;
    }

    fn place_of(&self, number: u64) -> Option<usize> {
        // Most replies come in order.
        if self.sent.front()?.number == number {
            return Some(0);
        }
        self.sent.binary_search_by_key(&number, |sent| sent.number).ok()
    }

    /// The client's own number for a request that is in flight.
    pub fn number_of(&self, number: u64) -> Option<u64> {
        self.sent[self.place_of(number)?].ticket().map(|ticket| ticket.number)
    }

    /// Notes that a shard has paused a request. Returns false if that request isn't in flight here.
    pub fn on_paused(&mut self, ledger: &mut Ledger, number: u64) -> bool {
        let Some(place) = self.place_of(number) else { return false };
        self.sent[place].is_paused = true;
        if let Some(ticket) = self.sent[place].ticket() {
            ledger.paused.push(ticket);
        }
        true
    }

    /// Notes that the client has taken the replies before this request.
    pub fn resume(&mut self, net: &mut Net, ticket: Ticket) {
        if self.paused == Some(ticket) {
            self.paused = None;
            self.untaken_bytes = 0;
        }

        // The time that the client has taken doesn't count.
        let deadline = net.now + net.timeout;
        for sent in &mut self.sent {
            if let RequestProgress::InFlight(pending) | RequestProgress::Refused(pending, _) =
                &mut sent.progress
            {
                pending.deadline = deadline;
            }
        }
        for pending in &mut self.waiting {
            pending.deadline = deadline;
        }

        self.resume_shards(net, |paused| paused == ticket);
    }

    /// Lets the shards proceed with those paused requests whose client's ticket matches.
    fn resume_shards(&mut self, net: &mut Net, matches: impl Fn(Ticket) -> bool) {
        for sent in self.sent.iter_mut().filter(|sent| sent.is_paused) {
            if let Some(ticket) = sent.ticket().filter(|&ticket| matches(ticket)) {
                sent.is_paused = false;
                let ticket = Ticket { number: sent.number, ..ticket };
                net.resume(Paused { shard: sent.shard, ticket });
            }
        }
    }

    fn count_reply(&mut self, reply: &Reply) {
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
        if self.untaken_bytes < UNTAKEN_BYTES {
            return false;
        }

        if self.paused != Some(next) {
            self.paused = Some(next);
            ledger.paused.push(next);
        }
        true
    }

    /// Continues the connection's task, and then starts its waiting requests in order, until one
    /// has to wait. Also passes the end of a blocking command on to its shard. `unlisted` is the
    /// error of a node that knows that it is in no shard.
    pub fn start_waiting_requests(
        &mut self,
        ledger: &mut Ledger,
        shared: &Rc<RefCell<Net>>,
        unlisted: Option<&str>,
    ) {
        self.awaits_share = false;

        // After a refusal, `queue` is `None`, and the refused request is repeated only when the
        // later ones have ended. If a shard has paused those until the client takes the earlier
        // replies, each would wait for the other. So they are resumed.
        if self.queue.is_none() {
            self.resume_shards(&mut shared.borrow_mut(), |_| true);
        }

        loop {
            if let Some((_, task)) = &mut self.task {
                let Poll::Ready(result) = poll(task) else { return };
                let finish = result.unwrap_or_else(Finish::Reply);
                self.finish_task(ledger, &mut shared.borrow_mut(), finish);
            }

            if self.pauses(ledger) {
                return;
            }
            let Some(mut pending) = self.waiting.pop_front() else { break };
            // The time behind the connection's own requests doesn't count.
            pending.deadline = pending.deadline.max(self.progress_at + shared.borrow().timeout);

            let step = self.start(ledger, shared, pending, unlisted);
            let net = &mut shared.borrow_mut();
            match step {
                NextRequest::Started => {}
                NextRequest::Waits(pending) => return self.waiting.push_front(pending),
                NextRequest::Delayed(pending, _) if net.now < pending.deadline => {
                    net.watch(pending.ticket.connection, pending.deadline);
                    return self.waiting.push_front(pending);
                }
                NextRequest::Delayed(pending, error) => {
                    self.raise_fence_if_failed(Scope::All, &pending, &error);
                    self.answer(ledger, net, &pending, error);
                }
                NextRequest::Fails(pending, error) => self.answer(ledger, net, &pending, error),
            }
        }

        // No request waits here any more, so a blocking command is the last one that was sent.
        if let Some(Block { ticket, ending: Some(how), .. }) = self.block
            && let Some(sent) = self.sent.back()
        {
            shared.borrow_mut().unblock(ticket.connection, sent.shard, how);
        }
    }

    /// Answers the request of the task that has ended. If the task has only prepared the request,
    /// that returns to the front of the queue.
    fn finish_task(&mut self, ledger: &mut Ledger, net: &mut Net, finish: Finish) {
        let Some((mut pending, _)) = self.task.take() else { return };
        match finish {
            Finish::Reply(reply) => {
                self.count_reply(&reply);
                if !Fence::is_caused_by(&reply) {
                    self.progress_at = net.now;
                } else if is_logged_write(&pending.request) {
                    // The write may concern any shard, and no later request may overtake it.
                    self.raise_fence(Scope::All, pending.ticket, &reply);
                } else {
                    self.raise_fence(Scope::Tasks, pending.ticket, &reply);
                }
                return self.answer(ledger, net, &pending, reply);
            }
            _ if self.is_closed => return ledger.reply(net, &pending, unreachable()),
            Finish::Again => {}
            Finish::Introduced { session, shard } => {
                if self.client.session.id != session {
                    self.client.session = KnownSession { id: session, shards: BTreeSet::new() };
                }
                self.client.session.shards.insert(shard);
            }
            Finish::WithStreamIds(call) => {
                // Each `$` of a blocking XREAD has become an id. That changes the size of the
                // request, which the ledger counts.
                ledger.remove(net, &pending);
                pending.request = run_call(call);
                ledger.add(net, &pending);
                self.client.has_stream_ids = true;
            }
        }

        self.waiting.push_front(pending);
    }

    /// Takes the next request as far as it can go now.
    fn start(
        &mut self,
        ledger: &mut Ledger,
        shared: &Rc<RefCell<Net>>,
        mut pending: PendingRequest,
        unlisted: Option<&str>,
    ) -> NextRequest {
        let net = &mut shared.borrow_mut();
        let connection_id = pending.ticket.connection;
        if pending.not_before > net.now {
            net.wake_at_time(connection_id, pending.not_before);
            return NextRequest::Waits(pending);
        }
        // No blocking command begins for a client that has hung up.
        if self.block_of(pending.ticket).is_some_and(|block| block.ending == Some(Unblock::Close)) {
            return NextRequest::Fails(pending, unreachable());
        }

        // The router may still have a request of this client from before this node knew of shards.
        let follows_unrouted = net.unrouted.contains(&connection_id);
        match self.client.way(net, &pending) {
            // The router keeps the order of the requests for this node's own shard.
            Way::To(shard, _) if follows_unrouted && shard != net.own.id => {
                NextRequest::Waits(pending)
            }
            Way::To(shard, target) => self.send(ledger, net, pending, shard, target),
            Way::Task(_) if follows_unrouted || !self.sent.is_empty() => {
                NextRequest::Waits(pending)
            }
            Way::Task(begin) => {
                // A task may use any shard.
                if let Some(error) = self.refusal_of(&pending, None, net.own.has_path) {
                    return NextRequest::Fails(pending, error);
                }

                if !self.take_share(ledger, &mut pending) {
                    return self.await_share(ledger, net, pending);
                }

                let task = begin(TaskContext {
                    shared: Rc::clone(shared),
                    connection_id,
                    principal: Principal::Client,
                    auth: pending.auth.clone(),
                    deadline: Some(net.now + net.timeout),
                });
                self.task = Some((pending, task));
                NextRequest::Started
            }
            Way::After(until) => {
                net.watch(connection_id, until);
                NextRequest::Waits(pending)
            }
            Way::Held => NextRequest::Delayed(pending, elsewhere()),
            Way::Stuck => {
                // The slot may have any owner when the next write is sent.
                self.raise_fence_if_failed(Scope::All, &pending, &unreachable());
                NextRequest::Fails(pending, unreachable())
            }
            Way::Refused(error) => NextRequest::Fails(pending, error),
            Way::Unlisted => match unlisted {
                Some(why) => {
                    NextRequest::Fails(pending, Reply::Error(ErrorKind::NotServing, why.to_owned()))
                }
                // The node may only be catching up.
                None => NextRequest::Delayed(pending, unreachable()),
            },
        }
    }

    /// Counts a request in the ledger's share until its reply. Returns false if there is no room.
    fn take_share(&mut self, ledger: &mut Ledger, pending: &mut PendingRequest) -> bool {
        // Thousands of idle workers must not take the share.
        if pending.share_bytes > 0 || self.block_of(pending.ticket).is_some() {
            return true;
        }

        let bytes = share_bytes_of(pending);
        if !ledger.share.try_take(pending.ticket, self.share_bytes, bytes as usize) {
            return false;
        }
        pending.share_bytes = bytes;
        self.share_bytes += bytes as usize;
        true
    }

    /// Lets a request wait for room in the share, until its deadline.
    fn await_share(
        &mut self,
        ledger: &mut Ledger,
        net: &mut Net,
        mut pending: PendingRequest,
    ) -> NextRequest {
        // The reply to an earlier request will wake the connection.
        if self.in_flight > 0 && self.share_bytes > 0 {
            return NextRequest::Waits(pending);
        }

        if !self.has_hung_up {
            pending.deadline = pending.deadline.max(ledger.share.progress_at + net.timeout);
        }
        if pending.deadline <= net.now {
            self.raise_fence_if_failed(Scope::All, &pending, &too_many_pending());
            return NextRequest::Fails(pending, too_many_pending());
        }

        let id = pending.ticket.connection;
        let needed_bytes = needed_bytes(self.share_bytes, share_bytes_of(&pending) as usize);
        self.awaits_share = true;
        ledger.share.waitlist.wait(id, needed_bytes, net.now);
        net.wake_at_time(id, pending.deadline);
        NextRequest::Waits(pending)
    }

    /// Sends a request to its shard, unless it has to wait or fail.
    fn send(
        &mut self,
        ledger: &mut Ledger,
        net: &mut Net,
        mut pending: PendingRequest,
        shard: ShardId,
        target: Target,
    ) -> NextRequest {
        // This node knows only whether its own shard has a leader. Another shard counts as having
        // one; if it is down, the request fails below.
        let has_leader = shard != net.own.id || net.own.has_path;
        if let Some(error) = self.refusal_of(&pending, Some(shard), has_leader) {
            return NextRequest::Fails(pending, error);
        }

        let is_down = net.is_down(shard);
        let is_reachable = !is_down && net.can_send(shard, &pending.request);
        if !is_reachable || net.awaits_write_id(shard, &pending.request, &pending.auth) {
            // A shard that has just died must not take the memory that the others need. So a request
            // waits for it only if it is small, or while this layer holds little.
            let has_room = pending.request.size_bytes() <= ALWAYS_BYTES
                || ledger.bytes < ledger.share.limit_bytes / 2;
            let may_wait = is_reachable || (!is_down && has_room);
            if may_wait && net.now < pending.deadline {
                return NextRequest::Delayed(pending, unreachable());
            }
            self.raise_fence_if_failed(Scope::Shard(shard), &pending, &unreachable());
            return NextRequest::Fails(pending, unreachable());
        }

        let queue = match target {
            Target::Slot(_) => RequestClass::Slots { moved_at: net.shard_state().map.moved_at },
            Target::Shard(shard) => RequestClass::Shard(shard),
        };
        // Only requests of the same queue may be in flight together. A blocking command goes alone,
        // because a refused request before it is repeated only when nothing is in flight.
        let block = self.block_of(pending.ticket);
        if !self.sent.is_empty() && (self.queue != Some(queue) || block.is_some()) {
            return NextRequest::Waits(pending);
        }

        let shortened = block.and_then(|block| block.with_time_left(&pending, net.now));
        // This node's router has a share of its own.
        if shard != net.own.id && !self.take_share(ledger, &mut pending) {
            return self.await_share(ledger, net, pending);
        }

        let request = shortened.unwrap_or_else(|| pending.request.clone());
        let ticket = net.send(pending.ticket.connection, shard, request, pending.auth.clone());
        self.add_in_flight(ticket.number, shard, target, pending);
        self.queue = Some(queue);
        NextRequest::Started
    }
}

/// The size with which a request counts in the ledger's share.
fn share_bytes_of(pending: &PendingRequest) -> u32 {
    u32::try_from(pending.request.size_bytes() + REQUEST_OVERHEAD_BYTES).unwrap_or(u32::MAX)
}
