//! Sends the [jobs](crate::fsm::Job) of long calls to the worker threads, and takes their results.
//!
//! Entries have a worker of their own, so that no query delays them. Queries wait here for theirs.
//! The router drops one that waits too long, because it keeps old data in memory.

use std::collections::VecDeque;

use super::applying::Applying;
use super::ticket::Ticket;
use crate::fsm::{Fsm, Job};
use crate::raft::Index;
use crate::request::{Batch, Reply};

/// A turn serves reads until their calls have taken the rows of this many long ones.
const LONG_CALLS_PER_TURN: usize = 8;

/// A turn serves reads until their replies reach this size. Without this limit, a thousand scans
/// could take gigabytes at once.
pub const READ_REPLY_BYTES_PER_TURN: usize = 16 << 20;

/// A job for a worker thread, which runs it and returns it as an input.
#[derive(Debug)]
pub struct Work {
    owner: Owner,
    job: Box<Job>,
}

#[derive(Debug)]
enum Owner {
    /// The entry that is applied in part, with a number that tells its job from earlier ones.
    Entry {
        number: u64,
        index: Index,
    },
    Query(Ticket),
    Script,
}

impl Work {
    pub(in crate::replica::group) fn of_script(job: Box<Job>) -> Self {
        Self { owner: Owner::Script, job }
    }

    /// Returns the job if it belongs to a script.
    pub(in crate::replica::group) fn into_script_job(self) -> Result<Box<Job>, Self> {
        if matches!(self.owner, Owner::Script) { Ok(self.job) } else { Err(self) }
    }

    /// Whether writes wait for this job.
    pub fn is_entry(&self) -> bool {
        !matches!(self.owner, Owner::Query(_))
    }

    /// The rows that the job may still take. The simulator lets time pass for those that it takes.
    pub fn rows_left(&self) -> usize {
        self.job.rows_left()
    }

    /// Does the work. This can take seconds.
    pub fn run(mut self) -> Self {
        let _applying = match self.owner {
            Owner::Entry { index, .. } => Some(Applying::begin(index)),
            Owner::Query(_) | Owner::Script => None,
        };
        self.job.run();
        self
    }
}

/// A long query that waits for the worker.
#[derive(Debug)]
struct QueuedQuery {
    ticket: Ticket,
    job: Box<Job>,
}

/// The long calls of a node.
#[derive(Debug, Default)]
pub(in crate::replica::group) struct LongCalls {
    queries: VecDeque<QueuedQuery>,
    /// Whether the worker runs a query.
    is_running: bool,
    last_entry_job: u64,
    /// The number of queries so far, which seeds their random choices.
    seed: u64,
    rows_in_turn: usize,
    reply_bytes_in_turn: usize,
}

impl LongCalls {
    /// Answers a read, unless its calls need more than `short_rows`.
    pub fn query(
        &mut self,
        fsm: &Fsm,
        batch: &Batch,
        at_ms: u64,
        short_rows: usize,
    ) -> Result<Reply, Box<Job>> {
        let granted = if self.is_turn_full(short_rows) { 0 } else { short_rows };
        let mut left = granted;
        self.seed += 1;
        let result = fsm.try_query(batch, at_ms, self.seed, &mut left);
        self.rows_in_turn += granted - left;
        result
    }

    /// Answers a write that would change nothing, if this turn has time left for that.
    pub fn try_write(
        &mut self,
        fsm: &Fsm,
        batch: &Batch,
        until_ms: u64,
        short_rows: usize,
    ) -> Option<Reply> {
        if self.is_turn_full(short_rows) {
            return None;
        }

        let mut left = short_rows;
        let reply = fsm.reply_without_effect(batch, until_ms, &mut left);
        self.rows_in_turn += short_rows - left;
        if let Some(reply) = &reply {
            self.note_reply(reply.size_bytes());
        }
        reply
    }

    /// Counts a reply that this turn has made.
    pub fn note_reply(&mut self, bytes: usize) {
        self.reply_bytes_in_turn += bytes;
    }

    /// Whether further reads should wait for the next turn. One that can't wait, because a later write
    /// of its connection is applied, becomes a job. That shares its keys instead of copying them.
    pub fn is_turn_full(&self, short_rows: usize) -> bool {
        self.rows_in_turn > short_rows.saturating_mul(LONG_CALLS_PER_TURN)
            || self.reply_bytes_in_turn >= READ_REPLY_BYTES_PER_TURN
    }

    /// Lets a long query wait for the worker.
    pub fn queue(&mut self, ticket: Ticket, job: Box<Job>) {
        self.queries.push_back(QueuedQuery { ticket, job });
    }

    /// The number of queries that have no reply yet.
    pub fn len(&self) -> usize {
        self.queries.len() + usize::from(self.is_running)
    }

    /// Drops a query. Returns false if it doesn't wait for the worker.
    pub fn drop_queued(&mut self, ticket: Ticket) -> bool {
        let place = self.queries.iter().position(|query| query.ticket == ticket);
        place.and_then(|place| self.queries.remove(place)).is_some()
    }

    /// Hands out the job of the entry that is applied in part, if it has a new one.
    pub fn next_for_entry(&mut self, fsm: &mut Fsm) -> Option<Work> {
        let job = fsm.take_job()?;
        self.last_entry_job += 1;
        let index = Index(fsm.applied()).next();
        Some(Work { owner: Owner::Entry { number: self.last_entry_job, index }, job })
    }

    /// Hands out the next query, if the worker is free.
    pub fn end_turn(&mut self) -> Option<Work> {
        self.rows_in_turn = 0;
        self.reply_bytes_in_turn = 0;

        if self.is_running {
            return None;
        }
        let QueuedQuery { ticket, job } = self.queries.pop_front()?;
        self.is_running = true;
        Some(Work { owner: Owner::Query(ticket), job })
    }

    /// Takes a job that has run. Returns the reply if it is a query.
    pub fn on_done(&mut self, fsm: &mut Fsm, Work { owner, job }: Work) -> Option<(Ticket, Reply)> {
        match owner {
            Owner::Query(ticket) => {
                self.is_running = false;
                return Some((ticket, job.into_reply()));
            }
            Owner::Entry { number, .. } if number == self.last_entry_job => fsm.finish_job(job),
            // A snapshot has replaced the state to which this job belonged.
            Owner::Entry { .. } | Owner::Script => {}
        }
        None
    }
}
