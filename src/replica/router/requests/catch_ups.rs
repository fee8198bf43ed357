//! The waits of new connections until this node has applied all committed entries.
//!
//! A catch-up is a read index without a read. It belongs to no queue, and is never forwarded.

use std::collections::VecDeque;

use crate::raft::{ReadId, Time};
use crate::replica::group::Ticket;
use crate::replica::group::requests::pending::EarliestDeadline;
use crate::request::Reply;

#[derive(Debug)]
struct CatchUp {
    ticket: Ticket,
    read_id: ReadId,
    deadline: Time,
}

/// The catch-ups, in the order of their read indexes.
#[derive(Debug, Default)]
pub struct CatchUps {
    waiting: VecDeque<CatchUp>,
    due: EarliestDeadline,
}

impl CatchUps {
    pub fn add(&mut self, connection: u64, read_id: ReadId, deadline: Time) {
        let ticket = Ticket { connection: Ticket::CATCH_UP, number: connection };
        self.waiting.push_back(CatchUp { ticket, read_id, deadline });
        self.due.include(deadline);
    }

    /// Answers those whose read index is applied.
    #[inline]
    pub fn confirm(&mut self, confirmed: Option<ReadId>, replies: &mut Vec<(Ticket, Reply)>) {
        let is_confirmed = |catch_up: &mut CatchUp| Some(catch_up.read_id) <= confirmed;
        while let Some(CatchUp { ticket, .. }) = self.waiting.pop_front_if(is_confirmed) {
            replies.push((ticket, Reply::Answers(Vec::new())));
        }
    }

    /// Gives an error to those whose deadline isn't after `time`.
    pub fn fail_by(&mut self, time: Time, error: &Reply, replies: &mut Vec<(Ticket, Reply)>) {
        self.waiting.retain(|catch_up| {
            if catch_up.deadline <= time {
                replies.push((catch_up.ticket, error.clone()));
            }
            catch_up.deadline > time
        });
        self.due = self.waiting.iter().map(|catch_up| catch_up.deadline).collect();
    }

    /// A lower bound for the deadlines; `None` if there is no catch-up.
    #[inline]
    pub fn wake_at(&self) -> Option<Time> {
        self.due.at().filter(|_| !self.waiting.is_empty())
    }
}
