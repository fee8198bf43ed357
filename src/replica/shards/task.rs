//! A task is a future for work that takes several requests to shards, such as an MGET of many slots.
//! This file has what a task can send and wait for. It is woken by its connection id.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::errors::{ShardResult, is_elsewhere, is_interrupted, is_unserved, unknown, unreachable};
use super::net::{Look, Net, RETRY_AFTER};
use crate::acl::AuthContext;
use crate::raft::Time;
use crate::replica::group::Group;
use crate::request::shards::{ShardId, ShardState, Stage, elsewhere, result_of};
use crate::request::{Answer, Batch, Call, Command, Consistency, ErrorKind, Reply, Request};
use crate::util::encoding::Wire;

pub type Task<T> = Pin<Box<dyn Future<Output = T>>>;

/// Runs a task as far as it gets.
pub fn poll<T>(task: &mut Task<T>) -> Poll<T> {
    task.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Runs futures side by side, and returns their results in order.
pub async fn side_by_side<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut futures: Vec<Pin<Box<F>>> = futures.into_iter().map(Box::pin).collect();
    let mut results: Vec<Option<F::Output>> = futures.iter().map(|_| None).collect();

    let step = |context: &mut Context| {
        for (future, result) in futures.iter_mut().zip(&mut results) {
            if result.is_none()
                && let Poll::Ready(value) = future.as_mut().poll(context)
            {
                *result = Some(value);
            }
        }
        if results.iter().all(Option::is_some) { Poll::Ready(()) } else { Poll::Pending }
    };

    poll_fn(step).await;
    results.into_iter().flatten().collect()
}

/// The request for a linearizable batch of these commands.
pub fn run_all(commands: Vec<Command>) -> Request {
    let batch = Batch::all(commands);
    Request::Run { batch, consistency: Consistency::Linearizable, session: None }
}

/// The request for one call.
pub fn run_call(call: Call) -> Request {
    Request::run(Command::Call(call))
}

pub fn answers_of(reply: Reply) -> ShardResult<Vec<Answer>> {
    if let Reply::Answers(answers) = reply { Ok(answers) } else { Err(reply) }
}

/// The party on whose behalf a task runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Principal {
    /// A client, which shouldn't wait for a shard that is known to be down.
    Client,
    /// The node itself.
    Node,
}

/// The surroundings of a task.
#[derive(Clone)]
pub struct TaskContext {
    pub shared: Rc<RefCell<Net>>,
    pub connection_id: u64,
    pub principal: Principal,
    /// The permissions with which it sends requests.
    pub auth: AuthContext,
    /// The time after which no request is sent. `None` gives each request its own timeout.
    pub deadline: Option<Time>,
}

impl TaskContext {
    pub fn net(&self) -> RefMut<'_, Net> {
        self.shared.borrow_mut()
    }

    pub fn now(&self) -> Time {
        self.net().now
    }

    /// The request timeout.
    pub fn timeout(&self) -> Duration {
        self.net().timeout
    }

    /// The id of this node's cluster.
    pub fn own(&self) -> ShardId {
        self.net().own.id
    }

    /// The id of the first shard.
    pub fn first(&self) -> ShardId {
        self.net().shard_state().first
    }

    pub fn shard_state(&self) -> Arc<ShardState> {
        Arc::clone(&self.net().own.shard_state)
    }

    /// The ids of all shards that may serve, beginning with the first.
    pub fn shards(&self) -> Vec<ShardId> {
        let shard_state = self.shard_state();
        let serving = shard_state.map.shards.iter().filter(|shard| shard.stage != Stage::Gone);
        serving.map(|shard| shard.id).collect()
    }

    /// The time after which a request that begins now is no longer sent.
    pub fn deadline(&self) -> Time {
        self.deadline.unwrap_or_else(|| self.now() + self.timeout())
    }

    /// Returns a context for this task with the permissions of a node.
    pub fn as_node(&self) -> Self {
        Self { auth: AuthContext::OF_NODE, ..self.clone() }
    }

    /// Returns a context for this task that sends requests only for this long.
    pub fn within(&self, patience: Duration) -> Self {
        Self { deadline: Some(self.now() + patience), ..self.clone() }
    }

    /// Returns a context for this task in which each request has its own timeout.
    pub fn without_deadline(&self) -> Self {
        Self { deadline: None, ..self.clone() }
    }

    /// Waits until `find` has a result, which it may get after any change. Returns `None` at `end`.
    pub async fn until<T>(
        &self,
        end: Time,
        mut find: impl FnMut(&mut Net) -> Option<T>,
    ) -> Option<T> {
        poll_fn(|_| {
            let net = &mut self.net();
            let found = find(net);
            if found.is_some() || net.now >= end {
                return Poll::Ready(found);
            }
            net.watch(self.connection_id, end);
            Poll::Pending
        })
        .await
    }

    /// Waits for some time, and at least until the next turn.
    pub async fn sleep(&self, duration: Duration) {
        let end = self.now() + duration.max(Duration::from_micros(1));
        self.net().wake_at_time(self.connection_id, end);
        poll_fn(|_| if self.now() < end { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    /// Pauses before another attempt, or fails with this error if it is too late for one.
    pub async fn retry(&self, end: Time, error: Reply) -> ShardResult<()> {
        self.sleep(RETRY_AFTER).await;
        if self.now() < end { Ok(()) } else { Err(error) }
    }

    /// Reads the group, between two of its entries.
    pub async fn look<T: 'static>(&self, see: impl FnOnce(&Group) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let shared = Rc::clone(&result);
        let look: Look = Box::new(move |group| shared.set(Some(see(group))));
        self.net().looks.push((self.connection_id, look));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Waits until this node has applied everything that its shard has committed so far.
    pub async fn catch_up(&self) -> ShardResult<()> {
        let end = self.deadline();
        self.as_node().send(self.own(), run_all(Vec::new())).await?;

        // A follower that lags or is cut off has let its leader serve that read.
        let seen = self.net().leader_applied;
        while !self.look(move |group| group.applied().index >= seen).await {
            self.retry(end, unreachable()).await?;
        }
        Ok(())
    }

    /// Checks the limits and the permissions for a whole batch, before parts of it take effect.
    pub async fn checked(&self, batch: Batch) -> ShardResult<Batch> {
        let auth = self.auth.clone();
        let check = move |group: &Group| {
            group.fsm().check(&batch).map_err(|reason| Reply::Error(ErrorKind::Invalid, reason))?;
            auth.check_batch(group.users(), &batch)?;
            Ok(batch)
        };
        self.look(check).await
    }

    /// Waits until a request can be sent to a shard.
    pub async fn reach(&self, to: ShardId, request: &Request, end: Time) -> ShardResult<()> {
        let find = |net: &mut Net| {
            if self.principal == Principal::Client && net.is_down(to) {
                return Some(Err(unreachable()));
            }
            let is_ready =
                net.can_send(to, request) && !net.awaits_write_id(to, request, &self.auth);
            is_ready.then_some(Ok(()))
        };
        self.until(end, find).await.unwrap_or_else(|| Err(unreachable()))
    }

    /// Sends a request to a shard, and again while it has no effect there for lack of a leader.
    pub async fn send(&self, to: ShardId, request: impl Into<Request>) -> ShardResult {
        let request = request.into();
        let first_end = self.deadline();
        let mut end = first_end;
        loop {
            self.reach(to, &request, end).await?;
            let reply = self.send_once(to, request.clone()).await;
            self.net().track_undecided_write(to, &request, &reply);

            // Noticing a dead node can take most of the timeout, so a client's request gets one more.
            if self.principal == Principal::Client && is_interrupted(&reply) {
                end = first_end + self.timeout();
            }
            match reply {
                reply if is_unserved(&reply) => self.retry(end, reply).await?,
                error @ Reply::Error(..) => return Err(error),
                reply => return Ok(reply),
            }
        }
    }

    /// Sends a request to a shard that [`Self::reach`] has reached, and never repeats it.
    pub async fn send_once(&self, to: ShardId, request: Request) -> Reply {
        let ticket = self.net().send(self.connection_id, to, request, self.auth.clone());
        self.net().mail.insert(ticket, None);

        let take = || self.net().mail.get_mut(&ticket).and_then(Option::take);
        let reply = poll_fn(|_| take().map_or(Poll::Pending, Poll::Ready)).await;
        self.net().mail.remove(&ticket);
        reply
    }

    /// Gives an order as a node, and returns its result.
    pub async fn order<T: Wire>(&self, to: ShardId, order: impl Into<Request>) -> ShardResult<T> {
        let reply = self.as_node().send(to, order).await?;
        result_of(&answers_of(reply)?).ok_or_else(unknown)
    }

    /// Runs `attempt` with a target's shard, and again if its slot has moved meanwhile.
    pub async fn at<T>(
        &self,
        target: Target,
        attempt: impl AsyncFn(ShardId) -> ShardResult<T>,
    ) -> ShardResult<T> {
        let end = self.deadline();
        loop {
            let find = |net: &mut Net| match target {
                Target::Slot(slot) => match net.owner(slot) {
                    None if net.is_move_stuck() => Some(Err(unreachable())),
                    owner => owner.map(Ok),
                },
                Target::Shard(shard) => Some(Ok(shard)),
            };
            let shard = self.until(end, find).await.unwrap_or_else(|| Err(elsewhere()))?;
            match attempt(shard).await {
                Err(error) if is_elsewhere(&error) => self.retry(end, error).await?,
                result => return result,
            }
        }
    }
}

/// The place to which a request has to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// The shard that serves this slot when the request arrives.
    Slot(usize),
    /// This shard.
    Shard(ShardId),
}
