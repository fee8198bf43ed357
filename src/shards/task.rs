//! Tasks: what they can send, and what they can wait for. A task is woken by the number of its stream.

use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::net::{Net, RETRY_AFTER, is_elsewhere, is_unserved, unknown, unreachable};
use crate::acl::Claim;
use crate::encoding::Wire;
use crate::group::Group;
use crate::raft::Time;
use crate::request::shards::{ShardId, Standing, elsewhere, result_of};
use crate::request::{Answer, Batch, Command, Consistency, ErrorKind, Reply, Request};

pub type Task<T> = Pin<Box<dyn Future<Output = T>>>;

/// A result, or the reply that says why there is none.
pub type Outcome<T = Reply> = Result<T, Reply>;

/// Runs a task as far as it gets.
pub fn poll<T>(task: &mut Task<T>) -> Poll<T> {
    task.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Runs futures side by side, and returns their results in order.
pub async fn all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut all = Vec::from_iter(futures.into_iter().map(|it| (Box::pin(it), None)));
    let step = |context: &mut Context| {
        for (future, result) in all.iter_mut().filter(|it| it.1.is_none()) {
            if let Poll::Ready(value) = future.as_mut().poll(context) {
                *result = Some(value);
            }
        }
        if all.iter().all(|it| it.1.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    };
    poll_fn(step).await;
    all.into_iter().flat_map(|(_, result)| result).collect()
}

pub fn refused(reason: impl Into<String>) -> Reply {
    Reply::Error(ErrorKind::Refused, reason.into())
}

pub fn run_all(commands: Vec<Command>) -> Request {
    Request::Run {
        batch: Batch::all(commands),
        consistency: Consistency::Linearizable,
        session: None,
    }
}

pub fn answers_of(reply: Reply) -> Outcome<Vec<Answer>> {
    if let Reply::Answers(answers) = reply { Ok(answers) } else { Err(reply) }
}

/// The surroundings of a task.
#[derive(Clone)]
pub struct Cx {
    pub shared: Rc<RefCell<Net>>,
    pub stream: u64,
    /// The client for which it works.
    pub claim: Claim,
    /// The time after which no request is sent. `None` gives each request its own timeout.
    pub deadline: Option<Time>,
}

impl Cx {
    pub fn net(&self) -> RefMut<'_, Net> {
        self.shared.borrow_mut()
    }

    pub fn now(&self) -> Time {
        self.net().now
    }

    pub fn standing(&self) -> Arc<Standing> {
        Arc::clone(&self.net().standing)
    }

    pub fn deadline(&self) -> Time {
        let net = self.net();
        self.deadline.unwrap_or(net.now + net.timeout)
    }

    /// The same task with the rights of a node.
    pub fn as_node(&self) -> Self {
        Self { claim: Claim::OF_NODE, ..self.clone() }
    }

    /// Waits until `find` has a result, which it may get after any change.
    pub async fn until<T>(
        &self,
        end: Time,
        mut find: impl FnMut(&mut Net) -> Option<T>,
    ) -> Option<T> {
        poll_fn(|_| {
            let net = &mut self.net();
            match find(net) {
                None if net.now < end => {
                    net.watch(self.stream, end);
                    Poll::Pending
                }
                found => Poll::Ready(found),
            }
        })
        .await
    }

    /// Waits for some time, and at least until the next turn.
    pub async fn sleep(&self, duration: Duration) {
        self.until(self.now() + duration.max(Duration::from_micros(1)), |_| None::<()>).await;
    }

    /// Pauses before another attempt, or fails with this error if it is too late for one.
    pub async fn retry(&self, end: Time, error: Reply) -> Outcome<()> {
        self.sleep(RETRY_AFTER).await;
        if self.now() < end { Ok(()) } else { Err(error) }
    }

    /// Reads the group, between two of its entries.
    pub async fn look<T: 'static>(&self, see: impl FnOnce(&Group) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let shared = Rc::clone(&result);
        self.net().looks.push((self.stream, Box::new(move |group| shared.set(Some(see(group))))));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Checks the limits and the rights for a whole batch, before parts of it take effect.
    pub async fn checked(&self, batch: Batch) -> Outcome<Batch> {
        let claim = self.claim.clone();
        let check = move |group: &Group| {
            group.fsm().check(&batch).map_err(|reason| Reply::Error(ErrorKind::Invalid, reason))?;
            Ok(claim.check_batch(group.users(), &batch).map(|()| batch)?)
        };
        self.look(check).await
    }

    /// Sends a request to a shard, and again while it has no effect there for lack of a leader.
    pub async fn send(&self, to: ShardId, request: impl Into<Request>) -> Outcome {
        let (request, end) = (request.into(), self.deadline());
        loop {
            self.until(end, |net| net.reaches(to).then_some(())).await.ok_or_else(unreachable)?;
            let ticket = self.net().send(self.stream, to, request.clone(), self.claim.clone());
            self.net().mail.insert(ticket, None);
            let take = || self.net().mail.get_mut(&ticket).and_then(Option::take);
            let reply = poll_fn(|_| take().map_or(Poll::Pending, Poll::Ready)).await;
            self.net().mail.remove(&ticket);
            match reply {
                _ if is_unserved(&reply) => self.retry(end, reply).await?,
                Reply::Error(..) => return Err(reply),
                _ => return Ok(reply),
            }
        }
    }

    /// Gives an order as a node, and returns its result.
    pub async fn order<T: Wire>(&self, to: ShardId, order: impl Into<Request>) -> Outcome<T> {
        result_of(&answers_of(self.as_node().send(to, order).await?)?).ok_or_else(unknown)
    }

    /// Runs `attempt` with the owner of a slot, or else with the first shard, and again if the slot
    /// has moved.
    pub async fn at<T>(
        &self,
        slot: Option<usize>,
        attempt: impl AsyncFn(ShardId) -> Outcome<T>,
    ) -> Outcome<T> {
        let end = self.deadline();
        loop {
            let find = |net: &mut Net| slot.map_or(Some(net.standing.first), |it| net.owner(it));
            match attempt(self.until(end, find).await.ok_or_else(elsewhere)?).await {
                Err(error) if is_elsewhere(&error) => self.retry(end, error).await?,
                result => return result,
            }
        }
    }
}
